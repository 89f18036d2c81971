//! Estimates which thread would limit the throughput if every thread had a core of its own.
//!
//! A thread that needs 5 µs per operation saturates at 200,000 operations a second. This figure is only an extrapolation, because the batch
//! sizes would change on a machine with more cores.

use super::lineup::{Lineup, measure};
use super::{GENERATOR, Kind, Part, System, TargetsArgs, markdown};
use crate::load::Run;
use crate::nodes::no_compactions_variable;
use crate::threads::ThreadUse;

const PROXY_THREADS: usize = 4;
/// The table leaves out threads that use less CPU time per operation than this.
const SHOWN_US_MIN: f64 = 0.05;

pub(super) async fn run(args: &TargetsArgs) -> Result<(), String> {
    let env = vec![
        ("REDOUBT_PROXY_THREADS", PROXY_THREADS.to_string()),
        no_compactions_variable(),
    ];
    let mut lineup = Lineup::start(args.rounds.get(), &[Kind::Stock, Kind::Shared], env).await;
    let mut table = markdown("load | system | thread | CPU µs per operation | full at operations/s");
    for load in args.loads(Part::Threads) {
        let round = async |system: &mut System| measure(system, load, args.timing(load)).await;
        let runs = lineup.medians(load, round, Run::per_second).await?;
        let (plain, redoubt, name) = (&runs[&Kind::Stock], &runs[&Kind::Shared], load.name());
        for (system, run) in [("plain Redis", plain), ("Redoubt", redoubt)] {
            let mut heading = [name.clone(), format!("{system}, at {:.0}/s", run.per_second())];
            let mut busy: Vec<_> = run.threads.iter().filter(|t| t.cpu_us >= SHOWN_US_MIN).collect();
            busy.sort_by_key(|t| t.process == GENERATOR);
            for t in busy {
                let figures = [format!("{:.2}", t.cpu_us), format!("{:.0}", 1e6 / t.cpu_us)];
                let cells = std::mem::take(&mut heading).into_iter();
                table.add_row(cells.chain([label(t)]).chain(figures));
            }
        }
    }
    println!("Threads, with {PROXY_THREADS} in the proxy:\n\n{table}\n");
    Ok(())
}

fn label(used: &ThreadUse) -> String {
    match used.process.as_str() {
        GENERATOR => "(the generator)".to_owned(),
        process => format!("{process} {}", used.thread),
    }
}

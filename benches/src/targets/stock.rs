//! Compares Redoubt with stock Redis, in one run on one machine.
//!
//! One generator ([`crate::load`]) puts load on six systems (see `systems`). In each round, the systems are measured one after another. So
//! if the machine is slow for a while, all systems are affected alike. The report shows the median round. All processes share the machine's
//! cores, so the report also shows how much CPU time each process uses per operation.

mod report;

use super::lineup::{Lineup, measure_unchecked};
use super::{Kind, RATE, Rows, System, is_selected};
use crate::load::{Load, Run, Test, Timing};
use std::time::{Duration, Instant};

/// The default number of rounds. The report shows the median.
const ROUNDS: usize = 3;
/// The length of one round. All loads, systems and rounds together take about twenty minutes.
const MEASURED: Duration = Duration::from_millis(1200);
/// The time before the measurement begins.
const WARM_UP: Duration = Duration::from_millis(200);

/// The options that choose what to measure. An option that takes a list restricts the benchmark only if the list is not empty.
#[derive(clap::Args)]
pub(crate) struct StockArgs {
    /// The number of rounds. The report gives their median.
    #[arg(default_value_t = ROUNDS)]
    rounds: usize,
    /// Only these systems. They are compared with the first of them.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Kind>,
    #[command(flatten)]
    rows: Rows,
    /// Only values of so many bytes.
    #[arg(long, value_delimiter = ',')]
    bytes: Vec<usize>,
    /// How long each load is put on a system in each round, seconds.
    #[arg(long)]
    seconds: Option<f64>,
}

impl StockArgs {
    fn systems(&self) -> Vec<Kind> {
        use Kind::*;
        let all = [Stock, Always, Wait, Twemproxy, Dedicated, Shared];
        // The systems that confirm reads by lease or quorum are measured only on request.
        let optional = [Lease, Quorum];
        let optional = optional.into_iter().filter(|kind| self.only.contains(kind));
        let all = all.into_iter().filter(|kind| is_selected(&self.only, kind));
        all.chain(optional).collect()
    }

    /// Returns the loads in the order of the report. They are sorted by value size, because each system is refilled for a new size.
    fn loads(&self) -> Vec<Load> {
        let mut loads = Vec::new();
        for bytes in [100, 4096] {
            for clients in [1, 50, 1000] {
                for pipeline in [1, 16] {
                    let tests = [Test::Set, Test::Get, Test::Mix];
                    loads.extend(tests.map(|test| Load::new(test, clients, bytes).pipelined(pipeline)));
                }
                // In these loads, clients read only keys that nobody writes. The loads use no pipeline, because in a pipeline a read would
                // wait for earlier writes even if those writes touch other keys.
                let clean = Load::new(Test::Clean, clients, bytes);
                loads.extend([clean, clean.at_rate(RATE)]);
            }
        }
        // Keep the `Test::Clean` loads only for small values and several clients. A single client does not reach `RATE`. Also, with a
        // single client there are no other clients whose writes could delay a read.
        loads.retain(|load| load.test != Test::Clean || (load.clients > 1 && load.bytes == 100));
        loads.retain(|load| self.rows.selects(load) && is_selected(&self.bytes, &load.bytes));
        loads
    }
}

/// Runs the benchmark and prints the tables.
///
/// # Errors
/// When a reply was wrong.
pub(crate) async fn run(args: StockArgs) -> Result<(), String> {
    let (kinds, loads) = (args.systems(), args.loads());
    let mut lineup = Lineup::start(args.rounds, &kinds, Vec::new()).await;
    let timing = Timing {
        warm_up: WARM_UP,
        measured: args.seconds.map_or(MEASURED, Duration::from_secs_f64),
    };
    let (began, mut measured, mut errors) = (Instant::now(), Vec::new(), Vec::new());
    for (n, &load) in loads.iter().enumerate() {
        let round = async |system: &mut System| {
            let run = measure_unchecked(system, load, timing).await;
            errors.extend(report::check_replies(system.kind, load, &run).err());
            Ok(run)
        };
        measured.push((load, lineup.medians(load, round, Run::per_second).await?));
        let passed = began.elapsed().as_secs();
        eprintln!("{} of {} loads, {passed} s: {}", n + 1, loads.len(), load.name());
        eprintln!("{}", report::table(&kinds, &measured[n..]));
    }
    println!("{}", report::table(&kinds, &measured));
    println!("\n{}", report::targets(&measured));
    lineup.stop().await;
    redoubt_tests::ensure(errors.is_empty(), errors.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        wanted: StockArgs,
    }

    fn args(line: &str) -> StockArgs {
        Line::parse_from(["x"].into_iter().chain(line.split_whitespace())).wanted
    }

    #[test]
    fn without_options_everything_is_measured() {
        let all = args("");
        assert_eq!((all.systems().len(), all.loads().len()), (6, 40));
        assert_eq!(all.rounds, ROUNDS);
    }

    #[test]
    fn single_rows_can_be_asked_for() {
        let item = args("7 --only twemproxy,shared --test set --clients 50 --pipeline 1 --bytes 100");
        assert_eq!(item.systems(), [Kind::Twemproxy, Kind::Shared]);
        let names: Vec<String> = item.loads().into_iter().map(Load::name).collect();
        assert_eq!(names, ["SET, 100 B, 50 clients, pipeline 1"]);
        assert_eq!(item.rounds, 7);
    }
}

//! Measures the latency of a single client's SETs, and of reads that need no commit.

use super::goals::Goals;
use super::lineup::{Lineup, measure};
use super::{Kind, Part, System, TargetsArgs, markdown, median};
use crate::append::Bare;
use crate::load::{Run, Test, ms};
use crate::nodes::{drive, entry};
use redoubt_tests::free_base;

/// The goal for the median SET of a single client.
const SET_MS_MAX: f64 = 0.7;
/// The goal for a load with 1 % writes: its median GET exceeds that of twemproxy by at most this many ms.
const GET_EXTRA_MS_MAX: f64 = 0.1;
/// The size of one SET of the load generator in the replication stream, without the value.
pub(super) const SET_OVERHEAD_BYTES: usize = 44;

pub(super) async fn one_client(args: &TargetsArgs, goals: &mut Goals) -> Result<(), String> {
    let mut bare = Bare::start(free_base()).await;
    let mut lineup = Lineup::start(args.rounds.get(), &[Kind::Stock, Kind::Shared], Vec::new()).await;
    for load in args.loads(Part::OneClient) {
        let (payload, mut appends) = (entry(load.bytes + SET_OVERHEAD_BYTES), Vec::new());
        let round = async |system: &mut System| {
            if system.kind == Kind::Stock {
                appends.push(drive(&mut bare, &payload, 1, |_, passed| passed >= args.seconds).await);
            }
            measure(system, load, args.timing(load)).await
        };
        let runs = lineup.medians(load, round, |run| ms(&run.sets, 0.5)).await?;
        let append = median(appends, |stats| stats.p50_ms).p50_ms;
        let [plain, redoubt] = [Kind::Stock, Kind::Shared].map(|kind| ms(&runs[&kind].sets, 0.5));
        let mut table = markdown("bare quorum append | plain SET | their sum | Redoubt's SET | × the sum");
        let sum = append + plain;
        table.add_row([append, plain, sum, redoubt, redoubt / sum].map(|figure| format!("{figure:.3}")));
        println!("One client's median latency, in ms:\n\n{table}\n");
        goals
            .main
            .at_most("one client's median SET, ms", redoubt, SET_MS_MAX);
    }
    Ok(())
}

pub(super) async fn clean_reads(args: &TargetsArgs, goals: &mut Goals) -> Result<(), String> {
    let kinds = [Kind::Twemproxy, Kind::Shared];
    let mut lineup = Lineup::start(args.rounds.get(), &kinds, Vec::new()).await;
    let mut table = markdown("load | twemproxy | Redoubt");
    let p99 = |run: &Run| ms(&run.gets, 0.99);
    for load in args.loads(Part::Clean) {
        let round = async |system: &mut System| measure(system, load, args.timing(load)).await;
        let quantile = if load.test == Test::Clean { 0.99 } else { 0.5 };
        let runs = lineup.medians(load, round, |run| ms(&run.gets, quantile)).await?;
        let [twemproxy, redoubt] = kinds.map(|kind| &runs[&kind]);
        let cell = |run: &Run| format!("{:.3} / {:.3}", ms(&run.gets, 0.5), p99(run));
        table.add_row([load.name(), cell(twemproxy), cell(redoubt)]);
        if load.test == Test::MostlyGet {
            let label = format!("{}: median GET beyond twemproxy's, ms", load.name());
            let extra_ms = ms(&redoubt.gets, 0.5) - ms(&twemproxy.gets, 0.5);
            let reached = !redoubt.gets.is_empty() && extra_ms <= GET_EXTRA_MS_MAX;
            goals.main.add(
                &label,
                &format!("{extra_ms:+.3}"),
                &format!("≤ {GET_EXTRA_MS_MAX}"),
                reached,
            );
        }
    }
    println!("Latency of GETs (median / p99 in ms):\n\n{table}\n");
    Ok(())
}

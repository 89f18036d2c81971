//! Compares the CPU time of a SET in a shard and in a cell without shards, by program.

use super::rounds::Comparison;
use super::{System, VALUE_BYTES};
use crate::load::{Load, Test, Timing};
use crate::nodes::NO_COMPACTIONS;
use crate::targets::goals::Goals;
use crate::targets::markdown;
use crate::threads::sum;
use std::time::Duration;

pub(super) const ROUNDS: usize = 11;
/// The goal for a shard's CPU time, relative to a cell without shards.
const CPU_RATIO_MAX: f64 = 1.1;
const LOAD: Load = Load::new(Test::Set, 50, VALUE_BYTES);
const ROUND: Timing = Timing {
    warm_up: Duration::from_millis(100),
    measured: Duration::from_secs(1),
};
/// The start of the process names in each column. The last column is the sum.
const PROGRAMS: [&str; 5] = ["node", "proxy", "server", "replay", ""];

pub(super) async fn run(rounds: usize, goals: &mut Goals) -> Result<(), String> {
    let (plain, shard) = tokio::join!(
        System::without_shards(NO_COMPACTIONS),
        System::with_shards(1, NO_COMPACTIONS)
    );
    let comparison = Comparison::measure([&plain, &shard], LOAD, ROUND, rounds).await?;
    let columns =
        PROGRAMS.map(|program| comparison.medians(|round| sum(&round.threads, program, |t| t.cpu_us)));
    let mut table = markdown("CPU µs per SET | nodes | proxy | master | replay | sum");
    for (row, label) in ["a cell without shards", "a shard", "median ratio"]
        .into_iter()
        .enumerate()
    {
        let figures = columns.map(|column| format!("{:.2}", column[row]));
        table.add_row([label.to_owned()].into_iter().chain(figures));
    }
    println!("{}:\n\n{table}\n", LOAD.name());
    let [.., [.., ratio]] = columns;
    let label = "a shard's CPU time per SET, × a cell without shards";
    goals.main.at_most(label, ratio, CPU_RATIO_MAX);
    Ok(())
}

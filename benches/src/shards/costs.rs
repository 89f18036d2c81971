//! Measures the CPU time of a SET by program and by thread.

use super::{System, VALUE_BYTES};
use crate::load::{ClientSet, Load, Test, Timing};
use crate::targets::goals::Goals;
use crate::targets::{markdown, median};
use crate::threads::{ThreadUse, Threads, sum};
use futures_util::future::join_all;
use std::time::Duration;

/// The goal for a shard's CPU time, relative to a cell without shards.
const CPU_RATIO_MAX: f64 = 1.1;
const COMPARED_LOAD: Load = Load::new(Test::Set, 50, VALUE_BYTES);
/// The load of each shard for the estimate. A shard near its limit has large batches, and so does a shard with many clients.
const FULL_LOAD: Load = Load::new(Test::Set, 1000, VALUE_BYTES);
const FULL_ROUNDS_MAX: usize = 5;
const ROUND: Timing = Timing::without_warm_up(Duration::from_secs(1));
/// The start of the process names in each column. The last column is the sum.
const PROGRAMS: [&str; 5] = ["node", "proxy", "master", "replay", ""];
const ESTIMATED_SHARDS: f64 = 16.0;

struct Round {
    per_second: f64,
    /// The usage per SET of the whole dataset, with the busiest thread first.
    threads: Vec<ThreadUse>,
}

impl Round {
    async fn measure(system: &System, load: Load) -> Result<Round, String> {
        let (targets, processes) = (&system.targets, system.processes());
        let clients = join_all(
            targets
                .iter()
                .map(|target| ClientSet::connect(*target, load.clients)),
        )
        .await;
        let before = Threads::sample(&processes);
        let loads = clients.into_iter().zip(targets);
        let runs = join_all(loads.map(|(clients, target)| clients.run(load, *target, ROUND, &[]))).await;
        let operations = runs.iter().map(|run| run.all_operations).sum();
        let round = Round {
            per_second: runs.iter().map(|run| run.per_second()).sum(),
            threads: Threads::sample(&processes).per_operation(&before, operations),
        };
        runs.into_iter()
            .find_map(|run| run.first_wrong)
            .map_or(Ok(round), Err)
    }

    fn cpu_us(&self, program: &str) -> f64 {
        sum(&self.threads, program, |thread| thread.cpu_us)
    }

    fn busiest_us(&self, program: &str) -> f64 {
        let busiest = self.threads.iter().find(|thread| thread.process == program);
        busiest.map_or(0.0, |thread| thread.cpu_us)
    }
}

fn median_of(figures: impl Iterator<Item = f64>) -> f64 {
    median(figures.collect(), |figure| *figure)
}

/// Measures the systems in turn. Each round begins with another system.
async fn alternate<const N: usize>(
    systems: [&System; N],
    load: Load,
    rounds: usize,
) -> Result<[Vec<Round>; N], String> {
    let mut results = systems.map(|_| Vec::new());
    for index in (0..rounds).flat_map(|round| round..round + N) {
        results[index % N].push(Round::measure(systems[index % N], load).await?);
    }
    Ok(results)
}

pub(super) async fn run(rounds: usize, goals: &mut Goals) -> Result<(), String> {
    let (plain, one) = tokio::join!(System::without_shards(), System::with_shards(1));
    print_programs(alternate([&plain, &one], COMPARED_LOAD, rounds).await?, goals);
    drop(plain);
    let (two, four) = tokio::join!(System::with_shards(2), System::with_shards(4));
    let [one, two, four] = alternate([&one, &two, &four], FULL_LOAD, rounds.min(FULL_ROUNDS_MAX)).await?;
    print_threads([(1.0, one), (2.0, two), (4.0, four)]);
    Ok(())
}

fn print_programs([plain, one]: [Vec<Round>; 2], goals: &mut Goals) {
    let times =
        |rounds: &[Round]| PROGRAMS.map(|program| median_of(rounds.iter().map(|it| it.cpu_us(program))));
    let ratios = PROGRAMS.map(|program| {
        median_of(
            one.iter()
                .zip(&plain)
                .map(|(shard, plain)| shard.cpu_us(program) / plain.cpu_us(program)),
        )
    });
    let mut table = markdown("CPU µs per SET | nodes | proxy | master | replay | sum");
    for (label, figures) in [
        ("a cell without shards", times(&plain)),
        ("a shard", times(&one)),
        ("median ratio", ratios),
    ] {
        table.add_row(
            [label.to_owned()]
                .into_iter()
                .chain(figures.map(|figure| format!("{figure:.2}"))),
        );
    }
    println!("{}:\n\n{table}\n", COMPARED_LOAD.name());
    let [.., ratio] = ratios;
    goals.main.at_most(
        "a shard's CPU time per SET, × a cell without shards",
        ratio,
        CPU_RATIO_MAX,
    );
}

/// A cell's thread works only for its own shard. A node's thread may work for all shards, so more shards don't raise the nodes' limit.
fn print_threads(results: [(f64, Vec<Round>); 3]) {
    let mut table = markdown(
        "shards | measured SETs/s | master, µs | proxy, µs | node, µs | limit of 16 cells | limit of the nodes | estimate for 16 shards",
    );
    for (shards, rounds) in results {
        let busiest_us = |program| median_of(rounds.iter().map(|round| round.busiest_us(program)));
        let (master, proxy, node) = (
            busiest_us("master") * shards,
            busiest_us("proxy") * shards,
            busiest_us("node"),
        );
        let (cells_limit, nodes_limit) = (ESTIMATED_SHARDS * 1e6 / master.max(proxy), 1e6 / node);
        let measured =
            [shards, median_of(rounds.iter().map(|round| round.per_second))].map(|n| format!("{n:.0}"));
        let times = [master, proxy, node].map(|us| format!("{us:.1}"));
        let limits =
            [cells_limit, nodes_limit, cells_limit.min(nodes_limit)].map(|rate| format!("{rate:.0}/s"));
        table.add_row([&measured[..], &times, &limits].concat());
    }
    println!(
        "The busiest thread of each program. A cell's time is per SET of its shard, and a node's per SET of any shard:\n\n{table}\n"
    );
}

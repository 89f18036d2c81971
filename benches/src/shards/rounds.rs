//! Loads all shards of a system at once, and records the CPU time of each thread.

use super::System;
use crate::load::{ClientSet, Load, Run, Timing};
use crate::nodes::{count_appends, tail};
use crate::targets::median_of;
use crate::threads::{ThreadUse, Threads};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep_until};

pub(super) struct Round {
    pub(super) per_second: f64,
    /// The usage per SET of the whole dataset, with the busiest thread first.
    pub(super) threads: Vec<ThreadUse>,
    /// The CPU time of a serving cell's busiest thread, per SET of its own shard. This is the median over the shards.
    pub(super) cell_us: f64,
    pub(super) sets_per_append: f64,
    /// How many of the shards each node led when the round began.
    pub(super) leaders: [usize; 3],
}

impl Round {
    pub(super) async fn measure(system: &System, load: Load, timing: Timing) -> Result<Round, String> {
        let (dataset, targets) = (&system.dataset, &system.targets);
        let mut leaders = [0; 3];
        for (node, _) in dataset.nodes.wait_for_spread_leaders().await.into_values() {
            leaders[node] += 1;
        }
        let journals = Vec::from_iter((1..=targets.len()).map(|shard| dataset.journal(shard)));
        let starts = try_join_all(journals.iter().map(tail)).await?;
        let (runs, threads) = run_load(system, load, timing).await?;
        let (mut sets, mut appends) = (0.0, 0.0);
        for (journal, start) in journals.iter().zip(starts) {
            let counts = count_appends(journal, start).await?;
            (sets, appends) = (sets + counts.0, appends + counts.1);
        }

        let per_second: f64 = runs.iter().map(Run::per_second).sum();
        let cell_us = median_of(dataset.cells.iter().zip(&runs).map(|(cell, run)| {
            let busiest = threads.iter().find(|thread| thread.process.ends_with(&cell.name));
            busiest.map_or(0.0, |thread| thread.cpu_us) * per_second / run.per_second()
        }));
        Ok(Round {
            per_second,
            threads,
            cell_us,
            sets_per_append: sets / appends,
            leaders,
        })
    }
}

/// Returns each shard's run, and each thread's usage per SET of the whole dataset. The usage leaves out opening and closing the connections.
async fn run_load(system: &System, load: Load, timing: Timing) -> Result<(Vec<Run>, Vec<ThreadUse>), String> {
    let (targets, processes) = (&system.targets, system.processes());
    let clients = targets
        .iter()
        .map(|target| ClientSet::connect(*target, load.clients));
    let loads = join_all(clients).await.into_iter().zip(targets);
    let loads = loads.map(|(clients, target)| clients.run(load, *target, timing, &[]));
    let samples = async {
        let start = Instant::now() + timing.warm_up;
        sleep_until(start).await;
        let before = Threads::sample(&processes);
        sleep_until(start + timing.measured).await;
        (before, Threads::sample(&processes))
    };
    let (runs, (before, after)) = tokio::join!(join_all(loads), samples);
    if let Some(wrong) = runs.iter().find_map(|run| run.first_wrong.clone()) {
        return Err(wrong);
    }
    let operations = runs.iter().map(|run| run.operations).sum();
    Ok((runs, after.per_operation(&before, operations)))
}

/// The rounds of two systems that took turns. The first system is the baseline.
pub(super) struct Comparison(pub(super) [Vec<Round>; 2]);

impl Comparison {
    /// Gives each shard the load `load`. Each pair of rounds begins with the other system.
    pub(super) async fn measure(
        systems: [&System; 2],
        load: Load,
        timing: Timing,
        rounds: usize,
    ) -> Result<Comparison, String> {
        let mut results = [Vec::new(), Vec::new()];
        for index in (0..rounds).flat_map(|round| [round % 2, 1 - round % 2]) {
            results[index].push(Round::measure(systems[index], load, timing).await?);
        }
        Ok(Comparison(results))
    }

    /// Returns the median of a figure for each system, and then the median ratio over the pairs of rounds.
    pub(super) fn medians(&self, figure: impl Fn(&Round) -> f64) -> [f64; 3] {
        let [baseline, other] = &self.0;
        let pairs = other.iter().zip(baseline);
        [
            median_of(baseline.iter().map(&figure)),
            median_of(other.iter().map(&figure)),
            median_of(pairs.map(|(other, baseline)| figure(other) / figure(baseline))),
        ]
    }
}

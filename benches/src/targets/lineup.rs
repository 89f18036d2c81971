//! Runs the systems that one part of the benchmark compares. They take turns round by round, so that a period in which the machine is slow
//! affects all of them.
//!
//! A cluster may compact after its own round has ended. That compaction must not slow another system. So a round waits until no other
//! system compacts, and is repeated if another system began a compaction meanwhile.

use super::{Kind, System, median};
use crate::load::{ClientSet, Load, Run, Test, Timing};
use crate::nodes::tail;
use futures_util::future::join_all;
use redoubt_tests::{ensure, eventually};
use redoubt_types::Base;
use std::collections::BTreeMap;
use std::time::Duration;

/// A cluster whose journal is longer than this is replaced before the next round, to limit the use of disk space.
const JOURNAL_BYTES_MAX: u64 = 512 << 20;
/// How long a round waits before it starts, so that the previous system can close its connections.
const SETTLE: Duration = Duration::from_millis(50);
const COMPACTION_MAX: Duration = Duration::from_secs(120);

pub(super) struct Lineup {
    systems: Vec<System>,
    env: Vec<(&'static str, String)>,
    rounds: usize,
}

impl Lineup {
    /// Starts the systems. Redoubt's programs get the variables `env`.
    pub(super) async fn start(rounds: usize, kinds: &[Kind], env: Vec<(&'static str, String)>) -> Lineup {
        let systems = join_all(kinds.iter().map(|kind| System::start_in(*kind, env.clone()))).await;
        Lineup { systems, env, rounds }
    }

    /// Runs all rounds of one load. For each system, returns the result of the round whose `figure` is the median.
    pub(super) async fn medians<T>(
        &mut self,
        load: Load,
        round: impl AsyncFnMut(&mut System) -> Result<T, String>,
        figure: impl Fn(&T) -> f64,
    ) -> Result<BTreeMap<Kind, T>, String> {
        let all = self.all_rounds(load, round).await?;
        let median_of = |(kind, rounds)| (kind, median(rounds, &figure));
        Ok(all.into_iter().map(median_of).collect())
    }

    /// Runs all rounds of one load. Returns each system's results in the order of the rounds.
    pub(super) async fn all_rounds<T>(
        &mut self,
        load: Load,
        mut round: impl AsyncFnMut(&mut System) -> Result<T, String>,
    ) -> Result<BTreeMap<Kind, Vec<T>>, String> {
        eprintln!("measuring {}", load.name());
        let mut all = BTreeMap::<Kind, Vec<T>>::new();
        for _ in 0..self.rounds {
            for index in 0..self.systems.len() {
                let kind = self.systems[index].kind;
                if let Some(journal) = self.systems[index].journal()
                    && tail(&journal).await?.get() > JOURNAL_BYTES_MAX
                {
                    self.systems[index] = System::start_in(kind, self.env.clone()).await;
                }
                if !is_measured(kind, load) {
                    continue;
                }
                let result = loop {
                    let bases = eventually("the end of a compaction", COMPACTION_MAX, || {
                        self.other_bases(kind)
                    })
                    .await;
                    let result = round(&mut self.systems[index]).await?;
                    if self.other_bases(kind).await == Ok(bases) {
                        break result;
                    }
                    eprintln!(
                        "repeating a round of {}, because another system compacted",
                        kind.name()
                    );
                };
                all.entry(kind).or_default().push(result);
            }
        }
        Ok(all)
    }

    /// Returns the base of each system that has a journal, except the system `own`.
    ///
    /// # Errors
    /// When one of these systems is compacting, or has no leader.
    async fn other_bases(&self, own: Kind) -> Result<Vec<Option<Base>>, String> {
        let others = self.systems.iter().filter(|system| system.kind != own);
        let mut bases = Vec::new();
        for journal in others.filter_map(System::journal) {
            let mut nodes = journal.status().await.into_iter().flat_map(|(_, status)| status);
            // Only the leader reports on compaction.
            let leader = nodes.find_map(|node| node.compaction.zip(node.description));
            let (compaction, description) = leader.ok_or("no node leads")?;
            ensure(compaction.state != "folding", compaction.message)?;
            bases.push(description.base);
        }
        Ok(bases)
    }

    pub(super) fn first(&mut self) -> &mut System {
        &mut self.systems[0]
    }

    /// Shuts the systems down cleanly.
    pub(super) async fn stop(self) {
        for system in self.systems {
            system.stop().await;
        }
    }
}

/// Whether this load is measured on this system.
fn is_measured(kind: Kind, load: Load) -> bool {
    match load.test {
        Test::Get | Test::Clean => !kind.reads_as_stock(),
        Test::Set | Test::Mix | Test::MostlyGet => true,
        // The generator sends no `WAITAOF` behind a transaction.
        Test::Transaction | Test::Pool | Test::Jobs => kind != Kind::Wait,
    }
}

/// Runs one round of the built-in generator.
pub(super) async fn measure(system: &mut System, load: Load, timing: Timing) -> Result<Run, String> {
    let run = measure_unchecked(system, load, timing).await;
    match &run.first_wrong {
        Some(wrong) => Err(format!("{}: {}: {wrong}", system.kind.name(), load.name())),
        None => Ok(run),
    }
}

/// Like [`measure`], but a wrong reply is not an error. The caller must check for wrong replies itself.
pub(super) async fn measure_unchecked(system: &mut System, load: Load, timing: Timing) -> Run {
    let target = system.target(load.bytes).await;
    let client_set = ClientSet::connect(target, load.clients).await;
    tokio::time::sleep(SETTLE).await;
    client_set.run(load, target, timing, &system.processes()).await
}

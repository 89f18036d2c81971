//! Waits until the leader gives this replay the *turn*: the right to run the next compaction. Every second the replay sends the leader an
//! offer to compact, or the progress of its running compaction.
//!
//! After a compaction the replay *rests*, so that compactions take only a share of its machine.
//!
//! A replay with a newer server than the master's offers only while the journal needs space, and then as the last resort (H24).

use super::build::{Compaction, Cost};
use super::candidates::LAST_RESORT_LOAD;
use super::compactor::Compactor;
use super::error::CompactionError;
use super::notes::Offer;
use super::repair::{self, Call};
use super::servers::servers;
use super::{trial, witness};
use crate::config::CompactionConfig;
use crate::master::Shared;
use crate::scratch::clear_directory;
use redoubt_client::CompactionReport;
use redoubt_env::Task;
use redoubt_types::HolderId;
use redoubt_types::limits::{COMPACTION_OFFER_EVERY, RPC_DEADLINE};
use redoubt_types::warning::{Topic, Warning};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A compaction uses about one core. With the rests, compactions use one of this many cores on average.
const CORES_PER_COMPACTION: u32 = 8;

/// Returns the rest after a compaction that has lasted for `duration`.
///
/// The checks and the upload take about as long again as the server's `cost`. They are not measured, because they may include waits for a
/// stalled peer. The stream does not count: it costs the same however seldom compactions run. If the CPU time is known, the remainder of
/// `duration` was a rest already.
fn rest_after(cost: Cost, duration: Duration, cores: usize) -> Duration {
    let cores = cores.clamp(1, CORES_PER_COMPACTION as usize) as u32;
    let (work, passed) = match cost {
        Cost::Elapsed(time) => (2 * time, 2 * time),
        Cost::Cpu(time) => (2 * time, duration),
    };
    (work * CORES_PER_COMPACTION / cores).saturating_sub(passed)
}

/// A running compaction.
struct RunningCompaction {
    /// Yields the report for the leader, and the rest.
    task: Task<(CompactionReport, Duration)>,
    progress: watch::Receiver<String>,
}

/// Offers to compact, and runs a compaction whenever the leader gives this replay the turn. The function loops forever. Dropping the future
/// stops a running compaction and removes its files.
pub(crate) async fn run_compactions(
    shared: Arc<Shared>,
    name: String,
    config: CompactionConfig,
    aside_dir: Option<std::path::PathBuf>,
) {
    let env = &shared.env;
    clear_directory(env, &config.scratch).await;
    let Some(holder) = HolderId::new(env.random_nonzero()) else {
        return;
    };
    let compactor = Arc::new(Compactor::new(shared.clone(), config.clone(), aside_dir, holder));
    let (call, called) = watch::channel(Call::default());
    let _witnessing = env.spawn({
        let (compactor, name) = (compactor.clone(), name.clone());
        async move {
            tokio::join!(
                compactor.notes.exchange(&compactor.shared),
                witness::run(&compactor),
                repair::watch(&compactor),
                repair::take_orders(&compactor, &name, called),
            );
        }
    });
    let mut running: Option<RunningCompaction> = None;
    // The result of the last compaction. It is kept until the leader has received it.
    let mut last_result: Option<CompactionReport> = None;
    let (found, mut obstacle) = watch::channel(None);
    let _trying = env.spawn(trial::run(shared.clone(), config.clone(), found));
    // The first offer waits for the first trial.
    let _tried = obstacle.changed().await;
    let mut retry = env.retry();
    let (mut next_offer, mut rests_until, mut needs_space) = (env.now(), env.now(), false);
    loop {
        let ended = async {
            match &mut running {
                Some(running) => (&mut running.task).await,
                None => std::future::pending().await,
            }
        };
        if let Ok(ended) = env.timeout(next_offer.since(env.now()), ended).await {
            let crashed = || CompactionReport::Failed("the compaction crashed (a bug)".to_owned());
            let (done, rest) = ended.unwrap_or_else(|| (crashed(), Duration::ZERO));
            (running, rests_until) = (None, env.now().plus(rest));
            if matches!(done, CompactionReport::Failed(_)) {
                shared.compaction_counters().failed += 1;
            }
            last_result = Some(done);
        }
        let mut obstacle = obstacle.borrow().clone();
        let is_able = obstacle.is_none();
        let is_one_way = obstacle
            .take_if(|it| it.topic == Topic::Upgrade && needs_space)
            .is_some();
        let (report, obstacle) = match (&running, &last_result, obstacle) {
            (Some(running), ..) => (CompactionReport::Running(running.progress.borrow().clone()), None),
            (None, Some(last_result), _) => (last_result.clone(), None),
            (None, None, Some(warning)) => (CompactionReport::Failed(warning.to_string()), Some(warning)),
            (None, None, None) => (CompactionReport::Idle, None),
        };
        // A replay declines its turn by an idle offer with a higher load.
        let is_last_resort = is_one_way || last_result == Some(CompactionReport::Idle);
        let current_load = || match is_last_resort {
            true => LAST_RESORT_LOAD,
            false => {
                let offers = compactor.notes.offers();
                let load = servers(&shared).load(offers.iter().any(|(offer, _)| *offer != Offer::Master));
                // Only a qualified standby supplies a base, so its replay needs no scratch server.
                let has_better = offers.iter().any(|(offer, _)| *offer == Offer::QualifiedStandby)
                    && compactor.standby().qualified.is_none();
                load + u32::from(has_better && (1..LAST_RESORT_LOAD - 2).contains(&load))
            }
        };
        let load = (current_load(), env.now() < rests_until);
        // The leader holds an idle offer for this period, so one is always waiting there.
        next_offer = env.now().plus(COMPACTION_OFFER_EVERY);
        let differing = shared.registry().unreported_differing();
        let state = (&report, obstacle.as_ref());
        let offered = shared
            .client
            .report_compaction(&name, holder, load, state, &differing, RPC_DEADLINE)
            .await;
        if let Ok(answer) = &offered {
            needs_space = answer.needs_space;
            let has_order = answer.has_repair_order;
            call.send_if_modified(|call| std::mem::replace(call, Call { has_order, is_able }) != *call);
            shared.registry().mark_reported(&differing);
        }
        match &offered {
            // The cells' servers are known only while a leader answers this replay's reports.
            Err(error) if !shared.upstreams().is_empty() => {
                let remedy =
                    "List all journal nodes in `endpoints` of redoubt-replay, and restart the replay.";
                let cause =
                    format!("the journal's leader does not receive this replay's offer to compact: {error}");
                retry.failed(env.now(), Warning::new(Topic::Retry, cause, remedy));
            }
            _ => retry.succeeded(),
        }
        match (offered.map(|answer| answer.is_assigned), &running) {
            // No leader responded. The next round repeats the report.
            (Err(_), _) => {}
            (Ok(has_turn), None) => {
                if last_result.take().is_some() {
                    next_offer = env.now();
                }
                if has_turn && current_load() > load.0 {
                    // The leader has chosen by an outdated load. The next offer lets it choose again.
                    next_offer = env.now();
                } else if has_turn && report == CompactionReport::Idle {
                    running = Some(RunningCompaction::start(compactor.clone(), is_one_way));
                }
            }
            (Ok(true), Some(_)) => {}
            (Ok(false), Some(_)) => {
                tracing::warn!(
                    "this replay stops its compaction, because the leader has chosen another replay to compact"
                );
                shared.compaction_counters().failed += 1;
                running = None;
            }
        }
    }
}

impl RunningCompaction {
    fn start(compactor: Arc<Compactor>, may_be_one_way: bool) -> Self {
        let (latest_progress, progress) = watch::channel("starting the compaction".to_owned());
        let env = compactor.shared.env.clone();
        let started_at = env.now();
        let task = env.spawn(async move {
            let (shared, _turn) = (&compactor.shared, compactor.turn.lock().await);
            let report = |text| drop(latest_progress.send_replace(text));
            let compaction = Compaction {
                may_be_one_way,
                ..Compaction::new(&compactor, &report)
            };
            match compaction.run().await {
                Ok((base, cost)) => {
                    let duration = shared.env.now().since(started_at);
                    shared.compaction_counters().done(&base, duration);
                    let (at, bytes, keys) = (base.at().get(), base.bytes, base.keys);
                    tracing::info!(
                        at,
                        bytes,
                        keys,
                        "the compaction is done: the journal has a new base"
                    );
                    (
                        CompactionReport::Done,
                        rest_after(cost, duration, shared.env.cores()),
                    )
                }
                Err(e @ CompactionError::Declined) => {
                    tracing::info!("this replay leaves the compaction to another one: {e}");
                    (CompactionReport::Idle, Duration::ZERO)
                }
                Err(e) => {
                    let why = compactor.explain(&e);
                    tracing::error!("the compaction failed, and the journal is unchanged: {why}");
                    (CompactionReport::Failed(why), Duration::ZERO)
                }
            }
        });
        RunningCompaction { task, progress }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compactions_take_at_most_an_eighth_of_the_cores() {
        let [time, duration] = [5, 25].map(Duration::from_secs);
        let rests = |cost| [1, 2, 4, 8, 64].map(|cores| rest_after(cost, duration, cores).as_secs());
        assert_eq!(rests(Cost::Elapsed(time)), [70, 30, 10, 0, 0]);
        assert_eq!(rests(Cost::Cpu(time)), [55, 15, 0, 0, 0]);
    }
}

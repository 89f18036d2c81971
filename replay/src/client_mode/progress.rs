//! Reports the progress of the target, which is the server that the replay writes to. The progress is logged and sent to the journal every
//! few seconds. It also appears in the metrics. No decision depends on these reports.

use super::SinkConfig;
use super::position::Place;
use crate::config::CATCH_UP_POLL_EVERY;
use crate::master::warnings;
use crate::metrics::{self, Replica};
use redoubt_client::{CatchUp, Client, ReplicaReport};
use redoubt_env::Env;
use redoubt_metrics::Page;
use redoubt_security::Reloads;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{Offset, WallTime};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How often progress is reported.
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// The progress so far.
#[derive(Clone, Copy, Debug, Default)]
struct Applied {
    /// The target's position; `None` before it is known.
    offset: Option<Offset>,
    /// The capture time of the last applied transaction.
    captured: WallTime,
    commands: u64,
    has_caught_up: bool,
}

impl Applied {
    /// Returns the target's state as `online` or `sync`, the same words that are used for replicas. The state is meaningful only once the
    /// target's position is known.
    fn state(&self) -> &'static str {
        if self.has_caught_up { "online" } else { "sync" }
    }
}

/// The progress, shared with the task that reports it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress(Arc<Mutex<Applied>>);

impl Progress {
    fn lock(&self) -> MutexGuard<'_, Applied> {
        // These numbers are only displayed, so they are still useful after a panic.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the target's initial position is `place`.
    pub(crate) fn record_start(&self, place: &Place) {
        self.lock().offset = Some(place.offset);
    }

    /// Records that the target has applied further commands and is now at `place`. `commands` is the number of these commands.
    pub(crate) fn record_applied(&self, place: &Place, captured: WallTime, commands: usize) {
        let mut applied = self.lock();
        applied.offset = Some(place.offset);
        applied.captured = captured;
        applied.commands += commands as u64;
    }
}

/// Builds the metrics page from the current progress.
pub(crate) async fn page(client: Client, progress: Progress, target: String) -> Page {
    let mut page = Page::of("redoubt_replay");
    let tail = metrics::tail(&mut page, &client).await;
    let applied = *progress.lock();
    let replica = applied.offset.map(|acked| Replica {
        address: &target,
        state: applied.state(),
        acked,
    });
    metrics::replicas(&mut page, replica.as_slice(), tail);
    page.counter(
        "applied_commands",
        "Commands that were applied in client mode",
        applied.commands,
    );
    page.of_journal(client.journal())
}

/// Marks the target as online once it has caught up with the tail (H29).
async fn mark_online(env: Env, client: Client, progress: Progress) {
    let mut catch_up = CatchUp::default();
    while !progress.lock().has_caught_up {
        env.sleep(CATCH_UP_POLL_EVERY).await;
        let Some(applied_offset) = progress.lock().offset else {
            continue;
        };
        let has_caught_up = catch_up.check(&client, applied_offset, RPC_DEADLINE).await;
        progress.lock().has_caught_up = has_caught_up;
    }
}

/// Reports the progress periodically, for ever.
pub(crate) async fn report_periodically(
    env: Env,
    client: Client,
    progress: Progress,
    config: SinkConfig,
    reloads: Reloads,
) {
    let _marking = env.spawn(mark_online(env.clone(), client.clone(), progress.clone()));
    let mut previous = Applied::default();
    loop {
        env.sleep(REPORT_EVERY).await;
        let applied = *progress.lock();
        let warnings = warnings(&env, &reloads, &[]);
        let send = async |report: Option<ReplicaReport>| {
            let sending = client.report_replay(&config.name, report.as_slice(), &[], &warnings);
            let _late = env.timeout(RPC_DEADLINE, sending).await;
        };
        let Some(offset) = applied.offset else {
            send(None).await;
            continue;
        };
        let Ok(journal) = client.describe(RPC_DEADLINE).await else {
            continue;
        };
        let tail = journal.position.tail;
        let bytes_behind = tail.since(offset).unwrap_or(0);
        // The lag in seconds is unknown until a transaction has been applied.
        let known = bytes_behind > 0 && applied.captured != WallTime::default();
        let seconds_behind = known.then(|| env.wall().ms().saturating_sub(applied.captured.ms()) / 1000);
        if previous.offset != applied.offset || bytes_behind > 0 {
            let per_second = (applied.commands - previous.commands) / REPORT_EVERY.as_secs();
            tracing::info!(
                %offset,
                %tail,
                bytes_behind,
                seconds_behind = seconds_behind.unwrap_or(0),
                commands_per_second = per_second,
                "applied"
            );
        }
        previous = applied;
        let report = ReplicaReport {
            address: config.into.address().to_owned(),
            acked: offset,
            sent: offset,
            replid: journal.lineage.last().replid,
            state: applied.state().to_owned(),
            full_syncs: 0,
        };
        send(Some(report)).await;
    }
}

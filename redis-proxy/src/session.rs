//! A session binds one server process, one replid and one epoch.
//!
//! When any of the three changes, the session ends, and its held replies are never released. The capture link, over which the proxy reads
//! the server's replication stream, may break without ending the session. This module does no I/O. The clients' tasks, the barrier task and
//! the capture task share the session, and check whether it has ended.

use crate::accept::client_count::ClientCount;
use crate::forward::backpressure::{Mark as Passed, Pressure};
use crate::hold::{CleanReads, Hold, ServerCommands};
use crate::inspect::pause::Pause;
use crate::inspect::protected_connections::Peers;
use crate::service::remedy;
use crate::settings::record::Recorder;
use crate::shard::ShardSession;
use crate::upstream::Upstream;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{BootTime, Epoch, ReplId, RunId};
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// A record of the proxy's counters and of the time, taken when the proxy sends one of its own commands. Take the mark *before* sending.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    /// How many bytes of requests had been forwarded.
    pub(crate) passed: Passed,
    /// How many times the proxy had found that no script kept the server busy.
    times_free: u64,
    at: BootTime,
}

/// The latest times at which another cell could have taken over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lapse {
    /// The last time at which the lease was not valid.
    pub(crate) at: Option<BootTime>,
    /// The last time at which the lease was not valid and, in addition, no majority of the nodes had recently confirmed this epoch.
    pub(crate) cut_off_at: Option<BootTime>,
}

/// Why a session is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// A higher epoch exists.
    Fenced(String),
    /// The server's process, role or replid has changed.
    ServerChanged(String),
    /// Capture could not resume, because the server's backlog no longer holds the offset at which capture stopped.
    CaptureLost(String),
    /// The stream is malformed, and can't be journalled.
    BadStream(String),
    /// The journal refused an append permanently.
    AppendRefused(String),
    /// The proxy stops, or hands over to another cell.
    Shutdown,
}

impl fmt::Display for EndReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EndReason::Fenced(why) => write!(f, "fenced: {why}"),
            EndReason::ServerChanged(why) => write!(f, "the server changed: {why}"),
            EndReason::CaptureLost(why) => write!(f, "capture can't go on: {why}"),
            EndReason::BadStream(why) => write!(f, "the replication stream is unusable: {why}"),
            EndReason::AppendRefused(why) => write!(f, "the journal refused an append: {why}"),
            EndReason::Shutdown => f.write_str("shutting down"),
        }
    }
}

/// The state of a session. Every task that serves under the session shares it.
#[derive(Debug)]
pub struct Session {
    /// The writer's epoch.
    pub epoch: Epoch,
    /// The replid that the server writes under. It is the newest replid in the journal's history of replids (the lineage).
    pub replid: ReplId,
    /// The server process.
    pub run_id: RunId,
    /// The server's address and credentials.
    pub upstream: Upstream,
    /// Decides when a reply may leave.
    pub hold: Hold,
    /// Decides which reads need not wait for a commit.
    pub clean: CleanReads,
    /// Decides whether requests may be forwarded.
    pub pressure: Pressure,
    /// The state of `CLIENT PAUSE`.
    pub pause: Pause,
    /// The proxy's own connections to the server.
    pub peers: Peers,
    /// Commits the changes of users and parameters. A cell sets it before the first client.
    pub(crate) recorder: OnceLock<Arc<Recorder>>,
    /// A shard's cell sets this before the first client.
    pub(crate) shard: OnceLock<Arc<ShardSession>>,
    /// Counts the session's clients.
    pub(crate) client_count: ClientCount,
    /// When the lease last lapsed.
    pub(crate) lapse: watch::Sender<Lapse>,
    /// Set for a handover. No new client is admitted, and connected ones get their replies and are closed.
    leaving: watch::Sender<bool>,
    ended: watch::Sender<Option<EndReason>>,
    counters: Mutex<SessionCounters>,
    server_commands: OnceLock<Arc<ServerCommands>>,
    /// When the release deadline was last restarted, in nanoseconds of the boot-time clock. Only the time after this moment counts towards
    /// a reply's deadline.
    deadline_restarted_at: AtomicU64,
}

/// Values that only monitoring uses.
#[derive(Debug, Default)]
struct SessionCounters {
    last_commit: Option<BootTime>,
    /// For each worker, the bytes of replies that it has not sent to its clients yet.
    unsent_bytes: Vec<OwedBytes>,
}

/// A copy of the number of bytes that a worker owes its clients, for monitoring.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwedBytes(Arc<AtomicUsize>);

impl OwedBytes {
    /// Returns the number of bytes.
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Publishes the number of bytes.
    pub(crate) fn set(&self, bytes: usize) {
        self.0.store(bytes, Ordering::Relaxed);
    }
}

impl Session {
    /// Creates a session. The proxy stops forwarding clients' requests while more than `uncommitted_max` bytes are written but not
    /// committed.
    pub fn new(
        epoch: Epoch,
        replid: ReplId,
        run_id: RunId,
        upstream: Upstream,
        hold: Hold,
        uncommitted_max: u64,
    ) -> Self {
        Session {
            epoch,
            replid,
            run_id,
            peers: Peers::new(upstream.own_user()),
            upstream,
            pressure: Pressure::new(uncommitted_max, hold.committed()),
            clean: CleanReads::new(hold.committed()),
            hold,
            pause: Pause::default(),
            recorder: OnceLock::new(),
            shard: OnceLock::new(),
            client_count: ClientCount::default(),
            lapse: watch::Sender::default(),
            leaving: watch::Sender::new(false),
            ended: watch::Sender::new(None),
            counters: Mutex::default(),
            server_commands: OnceLock::new(),
            deadline_restarted_at: AtomicU64::new(0),
        }
    }

    /// Returns the commands whose replies come from the server itself, and not from a script or module. Returns `None` until these commands
    /// are known.
    pub(crate) fn server_commands(&self) -> Option<&Arc<ServerCommands>> {
        self.server_commands.get()
    }

    /// Sets the server's command table. The table does not change within a session, so later calls have no effect.
    pub(crate) fn set_server_commands(&self, commands: ServerCommands) {
        let _ = self.server_commands.set(Arc::new(commands));
    }

    /// Returns when the release deadline starts for a wait that began at `since`. The release deadline is the time limit for holding a
    /// reply. It restarts while a script keeps the server busy, and while the journal makes progress on a large write.
    pub(crate) fn deadline_start(&self, since: BootTime) -> BootTime {
        let restarted_at = Duration::from_nanos(self.deadline_restarted_at.load(Ordering::Relaxed));
        since.max(BootTime::new(restarted_at))
    }

    /// Restarts the release deadline, because the server is known to be at work.
    pub(crate) fn restart_deadline(&self, now: BootTime) {
        let now = now.since_boot().as_nanos() as u64;
        self.deadline_restarted_at.fetch_max(now, Ordering::Relaxed);
    }

    /// Returns the mark for a command that the proxy is about to send.
    pub(crate) fn mark(&self, now: BootTime) -> Mark {
        Mark {
            passed: self.pressure.mark(),
            times_free: self.hold.times_free(),
            at: now,
        }
    }

    /// Requests a barrier (a query for the server's replication offset), and waits until one is answered. Cancel-safe.
    pub(crate) async fn next_barrier(&self) {
        self.pressure.next_barrier(|| self.hold.request_barrier()).await;
    }

    /// Records that the server refused a command sent at `sent_at` with the error `error`, because a script keeps it busy.
    pub(crate) fn refused_as_busy(&self, error: &str, sent_at: Mark, now: BootTime) {
        self.restart_deadline(now);
        self.hold.server_is_busy(error, sent_at.times_free, sent_at.at);
        // This comes last, because it wakes the tasks that check whether the server is busy.
        self.pressure.on_barrier_refused(sent_at.passed);
    }

    /// Returns the warning that `failed` because of the server's `error`.
    pub(crate) fn warning(&self, topic: Topic, failed: &str, error: impl fmt::Display) -> Warning {
        remedy::warning(topic, failed, error, &self.upstream)
    }

    fn counters(&self) -> MutexGuard<'_, SessionCounters> {
        self.counters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a commit at `now`.
    pub(crate) fn record_commit(&self, now: BootTime) {
        self.counters().last_commit = Some(now);
        if *self.pressure.watch().borrow() {
            self.restart_deadline(now);
        }
    }

    /// Returns the time of the last commit, if any.
    pub(crate) fn last_commit(&self) -> Option<BootTime> {
        self.counters().last_commit
    }

    /// Registers a worker's counter of the reply bytes that it has not sent to its clients yet.
    pub(crate) fn register_unsent_bytes(&self, unsent_bytes: OwedBytes) {
        let mut counters = self.counters();
        // Forget the counters of the workers that have ended.
        counters
            .unsent_bytes
            .retain(|owed| Arc::strong_count(&owed.0) > 1);
        counters.unsent_bytes.push(unsent_bytes);
    }

    /// Returns the bytes of replies that shared clients have not received yet.
    pub(crate) fn unsent_bytes(&self) -> u64 {
        let counters = self.counters();
        counters.unsent_bytes.iter().map(|owed| owed.get() as u64).sum()
    }

    /// Ends the session. If it is already over, the first reason stays.
    pub fn end(&self, reason: EndReason) {
        self.ended.send_if_modified(|ended| {
            let first = ended.is_none();
            if first {
                *ended = Some(reason);
            }
            first
        });
    }

    /// Returns a guard that ends the session when it is dropped. Each task that the session depends on holds such a guard.
    pub(crate) fn end_with_guard(self: &Arc<Self>, why: &'static str) -> EndGuard {
        EndGuard {
            session: Arc::clone(self),
            reason: why,
            may_end: None,
        }
    }

    /// Stops admitting clients. Connected clients get the replies to the commands that they have sent, and are then closed.
    pub(crate) fn drain_clients(&self) {
        self.leaving.send_replace(true);
    }

    /// Subscribes to whether clients must leave.
    pub(crate) fn leaving(&self) -> watch::Receiver<bool> {
        self.leaving.subscribe()
    }

    /// Whether the session admits new clients.
    pub(crate) fn is_open(&self) -> bool {
        self.ended().is_none() && !*self.leaving.borrow()
    }

    /// Returns why the session is over, or `None` while it lasts.
    pub fn ended(&self) -> Option<EndReason> {
        self.ended.borrow().clone()
    }

    /// Waits for the end. Cancel-safe.
    pub async fn wait_end(&self) -> EndReason {
        let mut ended = self.ended.subscribe();
        match ended.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or(EndReason::Shutdown),
            Err(_) => EndReason::Shutdown,
        }
    }
}

/// Ends the session when it is dropped: see [`Session::end_with_guard`].
pub(crate) struct EndGuard {
    session: Arc<Session>,
    reason: &'static str,
    may_end: Option<watch::Receiver<bool>>,
}

impl EndGuard {
    /// Changes the guard so that dropping it does not end the session if `may_end` is true at that time.
    pub(crate) fn unless(mut self, may_end: watch::Receiver<bool>) -> Self {
        self.may_end = Some(may_end);
        self
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        if !self.may_end.as_ref().is_some_and(|may_end| *may_end.borrow()) {
            self.session.end(EndReason::ServerChanged(self.reason.to_owned()));
        }
    }
}

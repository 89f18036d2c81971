//! Keeps the guarantee: no reply leaves before the journal has committed what the reply depends on.
//!
//! [`upstream`] checks the connections to the server, and sends barriers. [`capture`] reads the server's effects, [`append`] sends them to
//! the journal, and [`hold`] keeps each reply until its effects are committed.
//!
//! A [`Session`] binds one server process, one replid and one epoch. When any of the three changes, the session ends, and its held replies
//! are never released. The capture link may break without ending the session. This file does no I/O. The clients' tasks, the barrier task
//! and the capture task share the session, and check whether it has ended.

pub mod append;
pub(crate) mod backlog;
pub mod backpressure;
pub mod capture;
pub(crate) mod client_limits;
pub mod config;
pub(crate) mod context;
pub(crate) mod counters;
mod end_reason;
pub mod hold;
pub(crate) mod limits;
pub(crate) mod outage;
pub(crate) mod pause;
pub(crate) mod services;
pub(crate) mod subscribers;
pub(crate) mod unblocker;
pub mod upstream;
pub(crate) mod watched;

pub use end_reason::EndReason;

use crate::session::hold::{CleanReads, Hold, ServerCommands};
use crate::session::upstream::Upstream;
use crate::session::upstream::protected_connections::Peers;
use backpressure::{Mark as Passed, Pressure};
use counters::Counters;
use outage::Outage;
use pause::Pause;
use redoubt_resp::command_table::CommandTable;
use redoubt_types::{BootTime, Epoch, ReplId, RunId};
use services::Services;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// A record of the proxy's counters and of the time, taken when the proxy sends one of its own commands. Take the mark *before* sending.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    /// How many bytes of requests had been forwarded.
    pub(crate) passed: Passed,
    /// How many times the proxy had found that no script kept the server busy.
    times_free: u64,
    pub(crate) at: BootTime,
}

/// The latest times at which another cell could have taken over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lapse {
    /// The last time at which the lease was not valid.
    pub(crate) at: Option<BootTime>,
    /// The last time at which the lease was not valid and, in addition, no majority of the nodes had recently confirmed this epoch.
    pub(crate) cut_off_at: Option<BootTime>,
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
    /// Decides whether writes may be forwarded.
    pub(crate) outage: Outage,
    /// The state of `CLIENT PAUSE`.
    pub pause: Pause,
    /// The proxy's own connections to the server.
    pub peers: Peers,
    /// The parts that are set after the session is created.
    pub(crate) services: Services,
    /// The values for monitoring.
    pub(crate) counters: Counters,
    /// Each of the session's clients holds a receiver, so that a task can wait until all have left.
    pub(crate) clients: watch::Sender<()>,
    /// When the lease last lapsed.
    pub(crate) lapse: watch::Sender<Lapse>,
    /// Set for a handover. No new client is admitted, and connected ones get their replies and are closed.
    leaving: watch::Sender<bool>,
    ended: watch::Sender<Option<EndReason>>,
    /// When the release deadline was last restarted, in nanoseconds of the boot-time clock. Only the time after this moment counts towards
    /// a reply's deadline.
    deadline_restarted_at: AtomicU64,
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
            peers: Peers::of(&upstream).in_epoch(epoch),
            upstream,
            pressure: Pressure::new(uncommitted_max, hold.committed()),
            clean: CleanReads::new(hold.committed()),
            hold,
            outage: Outage::default(),
            pause: Pause::default(),
            services: Services::default(),
            counters: Counters::default(),
            clients: watch::Sender::default(),
            lapse: watch::Sender::default(),
            leaving: watch::Sender::new(false),
            ended: watch::Sender::new(None),
            deadline_restarted_at: AtomicU64::new(0),
        }
    }

    /// Records the server's commands. They do not change within a session.
    pub(crate) fn learn_commands(&self, commands: &CommandTable) {
        self.peers.set_commands(commands.clone());
        let kinds = &self.services.server_commands;
        kinds.get_or_init(|| Arc::new(ServerCommands(commands.clone())));
        self.pause.learn_commands(commands);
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
            times_free: self.hold.busy_tracker().times_free(),
            at: now,
        }
    }

    /// Requests a barrier (a query for the server's replication offset), and waits until one is answered. Cancel-safe.
    pub(crate) async fn next_barrier(&self) {
        self.pressure.next_barrier(|| self.hold.request_barrier()).await;
    }

    /// Waits until the server has answered a barrier that is sent after this call. That proves that the server has lived until now.
    pub(crate) async fn later_barrier(&self) {
        self.pressure.later_barrier(|| self.hold.request_barrier()).await;
    }

    /// Waits until the journal has committed everything that the server has executed so far.
    pub(crate) async fn commit_barrier(&self) {
        let mut waiter = self.hold.waiter();
        let ticket = waiter.ticket();
        waiter.released(ticket).await;
    }

    /// Records that the server refused a command sent at `sent_at` with the error `error`, because a script keeps it busy.
    pub(crate) fn refused_as_busy(&self, error: &str, sent_at: Mark, now: BootTime) {
        self.restart_deadline(now);
        self.hold.server_is_busy(error, sent_at.times_free, sent_at.at);
        // This comes last, because it wakes the tasks that check whether the server is busy.
        self.pressure.on_barrier_refused(sent_at.passed);
    }

    /// Records a commit at `now`.
    pub(crate) fn record_commit(&self, now: BootTime) {
        self.counters.record_commit(now);
        if *self.pressure.watch().borrow() {
            self.restart_deadline(now);
        }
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

    /// Waits until the session may run its clients' commands, or has ended.
    pub(crate) async fn wait_for_subscribers(&self) {
        tokio::select! {
            biased;
            () = self.services.arrivals.opened() => {}
            _ = self.wait_end() => {}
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

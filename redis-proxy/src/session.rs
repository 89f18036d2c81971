//! A session: one server process, one replid, one epoch, bound together.
//!
//! When one of the three changes the session ends, and nothing that it held is ever released. A cut capture
//! link is no such change. The session knows no socket: clients, fence and capture hold it and ask whether
//! it is over.

use crate::append::lapse::Lapse;
use crate::client::peers::Peers;
use crate::client::presence::Presence;
use crate::client::shared::Total;
use crate::hold::{CleanReads, Hold, ServerCommands};
use crate::pause::Pause;
use crate::pressure::{Mark as Passed, Pressure};
use crate::upstream::Upstream;
use crate::upstream::fence::Meaning;
use redoubt_types::{BootTime, Epoch, ReplId, RunId};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// When something was asked of the server, by what was known then. To be taken *before* it is asked.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mark {
    /// What had been passed on.
    pub(crate) passed: Passed,
    /// How often the server had been found free.
    free: u64,
    at: BootTime,
}

/// Why a session is over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndReason {
    /// A higher epoch exists.
    Fenced(String),
    /// The server process, its role or its replid is not the session's any more.
    ServerChanged(String),
    /// Capture could not go on where it stopped: the server's backlog no longer reaches there.
    CaptureLost(String),
    /// The stream is not one that can be journalled.
    BadStream(String),
    /// The journal refused an append for good.
    AppendRefused(String),
    /// The program ends.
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

/// What a session binds, and whether it is over. Shared by everything that serves under it.
#[derive(Debug)]
pub struct Session {
    /// The writer's epoch.
    pub epoch: Epoch,
    /// The replid under which the server writes; the lineage's last.
    pub replid: ReplId,
    /// The server process.
    pub run_id: RunId,
    /// The way to the server.
    pub upstream: Upstream,
    /// What decides when a reply may leave.
    pub hold: Hold,
    /// What tells which reads need not wait for that.
    pub clean: CleanReads,
    /// What decides whether requests may be passed on.
    pub pressure: Pressure,
    /// What its clients have paused.
    pub pause: Pause,
    /// Whom it serves.
    pub peers: Peers,
    /// The clients that it serves.
    pub(crate) presence: Presence,
    /// When its lease last lapsed.
    pub(crate) lapse: watch::Sender<Lapse>,
    /// Another cell is to take over: nobody comes in any more, and those who are there get their answers and are closed.
    leaving: watch::Sender<bool>,
    ended: watch::Sender<Option<EndReason>>,
    tally: Mutex<Tally>,
    server_commands: OnceLock<Arc<ServerCommands>>,
    /// Until when nobody is to blame for waiting, nanoseconds of the boot-time clock.
    excused_until: AtomicU64,
}

/// What is kept for monitoring alone.
#[derive(Debug, Default)]
struct Tally {
    last_commit: Option<BootTime>,
    /// What each worker owes its clients.
    owed: Vec<Total>,
}

impl Session {
    /// A session that has just begun. Clients are stopped at more than `uncommitted_max` bytes written and not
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
            presence: Presence::default(),
            lapse: watch::Sender::default(),
            leaving: watch::Sender::new(false),
            ended: watch::Sender::new(None),
            tally: Mutex::default(),
            server_commands: OnceLock::new(),
            excused_until: AtomicU64::new(0),
        }
    }

    /// In which commands' answers the server itself speaks, once that is known.
    pub(crate) fn server_commands(&self) -> Option<&Arc<ServerCommands>> {
        self.server_commands.get()
    }

    /// Takes what the server says of its commands. It does not change within a session, the first that comes stands.
    pub(crate) fn know_server(&self, commands: ServerCommands) {
        let _ = self.server_commands.set(Arc::new(commands));
    }

    /// The release deadline of what has waited since `since` counts from here: not while a script keeps the server busy, nor
    /// while a large write is on its way to the journal and gets on.
    pub(crate) fn counts_from(&self, since: BootTime) -> BootTime {
        let excused = Duration::from_nanos(self.excused_until.load(Ordering::Relaxed));
        since.max(BootTime::new(excused))
    }

    fn excuse(&self, now: BootTime) {
        let now = now.since_boot().as_nanos() as u64;
        self.excused_until.fetch_max(now, Ordering::Relaxed);
    }

    /// Something is about to be asked of the server, `now`.
    pub(crate) fn mark(&self, now: BootTime) -> Mark {
        Mark {
            passed: self.pressure.mark(),
            free: self.hold.times_free(),
            at: now,
        }
    }

    /// A fence was asked for at `asked`, and its answer, received by `now`, means this. To be told before the fence is used.
    pub(crate) fn asked(&self, meaning: &Meaning, asked: Mark, now: BootTime) {
        match meaning {
            Meaning::Busy(says) => self.refused_as_busy(says, asked, now),
            Meaning::Point(_) => self.hold.server_is_free(),
            Meaning::NotYet | Meaning::Failed(_) | Meaning::Changed(_) => self.hold.server_is_silent(),
        }
    }

    /// Has a fence asked, and waits for an answer to one. Cancel-safe.
    pub(crate) async fn next_fence(&self) {
        self.pressure.next_fence(|| self.hold.ask_for_fence()).await;
    }

    /// The server has answered what was asked at `asked` with this error, since a script keeps it busy.
    pub(crate) fn refused_as_busy(&self, says: &str, asked: Mark, now: BootTime) {
        self.excuse(now);
        self.hold.server_is_busy(says, asked.free, asked.at);
        // Only now: it wakes those who wait to know.
        self.pressure.refused(asked.passed);
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The journal has committed something of it by `now`.
    pub(crate) fn committed_at(&self, now: BootTime) {
        self.tally().last_commit = Some(now);
        if *self.pressure.watch().borrow() {
            self.excuse(now);
        }
    }

    /// When it last did, if ever.
    pub(crate) fn last_commit(&self) -> Option<BootTime> {
        self.tally().last_commit
    }

    /// `owed` is what one more worker owes its clients.
    pub(crate) fn counts(&self, owed: Total) {
        self.tally().owed.push(owed);
    }

    /// Bytes of answers that clients who share a connection have not been given yet.
    pub(crate) fn owed(&self) -> u64 {
        self.tally().owed.iter().map(|owed| owed.get() as u64).sum()
    }

    /// Ends the session, unless it is over already: the first reason stands.
    pub fn end(&self, reason: EndReason) {
        self.ended.send_if_modified(|ended| {
            let first = ended.is_none();
            if first {
                *ended = Some(reason);
            }
            first
        });
    }

    /// Ends the session when what is returned is dropped, if it is not over by then: for tasks without which it is of no use,
    /// however they end.
    pub(crate) fn end_with_guard(self: &Arc<Self>, why: &'static str) -> EndGuard {
        EndGuard {
            session: Arc::clone(self),
            why,
            may_end: None,
        }
    }

    /// Has clients leave: nobody comes in any more, and those who are there get the answers to what they have sent.
    pub(crate) fn leave(&self) {
        self.leaving.send_replace(true);
    }

    /// Whether clients are to leave.
    pub(crate) fn leaving(&self) -> watch::Receiver<bool> {
        self.leaving.subscribe()
    }

    /// Whether a client may come in.
    pub(crate) fn is_open(&self) -> bool {
        self.ended().is_none() && !*self.leaving.borrow()
    }

    /// Why the session is over, `None` while it is not.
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

/// See [`Session::end_with_guard`].
pub(crate) struct EndGuard {
    session: Arc<Session>,
    why: &'static str,
    may_end: Option<watch::Receiver<bool>>,
}

impl EndGuard {
    /// Lets the task end without the session once `may_end` is true.
    pub(crate) fn unless(mut self, may_end: watch::Receiver<bool>) -> Self {
        self.may_end = Some(may_end);
        self
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        if !self.may_end.as_ref().is_some_and(|may_end| *may_end.borrow()) {
            self.session.end(EndReason::ServerChanged(self.why.to_owned()));
        }
    }
}

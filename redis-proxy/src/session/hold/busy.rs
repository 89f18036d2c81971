//! Tracks whether a script keeps the server busy, from the server's replies to the proxy's own commands.

use redoubt_env::Env;
use redoubt_types::BootTime;
use redoubt_types::limits::STALL_AFTER;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// Whether a script keeps the server busy, as far as the proxy knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BusyState {
    /// The server replied a moment ago.
    Free,
    /// The server answered `BUSY` to the last command that the proxy sent on its own behalf.
    Busy,
    /// The server may have become busy since it was last asked.
    Unasked,
}

/// The `BUSY` error that the server returned because it is running a script.
#[derive(Clone, Debug)]
pub struct Busy {
    /// The server's error.
    pub says: Arc<str>,
    /// When the proxy last asked the server. The proxy does not refuse a command with this error if the command arrived after `asked_at`,
    /// because the script may have ended before the command arrived.
    pub asked_at: BootTime,
}

/// The busy state of one session's server.
pub struct BusyTracker {
    env: Env,
    /// The server's refusal, if its last reply to the proxy's own commands was `BUSY`.
    refusal: watch::Sender<Option<Busy>>,
    /// How many times the server was found free. It changes only under the lock of `refusal`.
    times_free: AtomicU64,
    /// When the server was last found free, in nanoseconds of the boot-time clock.
    free_at: AtomicU64,
    /// When the newest barrier was sent that got an offset, in the same unit.
    barrier_sent_at: AtomicU64,
}

impl BusyTracker {
    pub(super) fn new(env: Env) -> Self {
        BusyTracker {
            env,
            refusal: watch::Sender::new(None),
            times_free: AtomicU64::new(0),
            free_at: AtomicU64::new(0),
            barrier_sent_at: AtomicU64::new(0),
        }
    }

    /// Records that the server has answered one of the proxy's own commands. The caller MUST do this before it uses the barrier offset from
    /// that reply. Otherwise a client could get a reply that waited for the barrier, and then be refused because of an older `BUSY`.
    ///
    /// The server may have sent the reply before a script began, or after the script ended. The proxy can't distinguish these cases, so it
    /// clears the busy state in both. If the script still runs, commands then wait until the server refuses the proxy again.
    pub fn on_free(&self) {
        let now = self.env.now().since_boot().as_nanos() as u64;
        self.free_at.store(now, Ordering::Relaxed);
        self.refusal.send_if_modified(|published| {
            self.times_free.fetch_add(1, Ordering::Relaxed);
            published.take().is_some()
        });
    }

    /// Works like [`BusyTracker::on_free`], for a barrier that was sent at `sent_at`.
    pub(crate) fn on_barrier_offset(&self, sent_at: BootTime) {
        self.barrier_sent_at
            .fetch_max(sent_at.since_boot().as_nanos() as u64, Ordering::Relaxed);
        self.on_free();
    }

    /// Whether the server was free at about `time`, or later. The arrival of a reply does not show that, because a server may keep a reply
    /// in its buffer while it runs a script.
    pub(crate) fn was_free_since(&self, time: BootTime) -> bool {
        let sent_at = Duration::from_nanos(self.barrier_sent_at.load(Ordering::Relaxed));
        time.since(BootTime::new(sent_at)) < STALL_AFTER
    }

    /// Records that the server no longer answers. No client is then refused because of an earlier `BUSY`.
    pub(crate) fn on_silent(&self) {
        self.refusal
            .send_if_modified(|published| published.take().is_some());
    }

    /// Returns when the server last answered one of the proxy's own commands, on any connection.
    pub(crate) fn free_at(&self) -> BootTime {
        BootTime::new(Duration::from_nanos(self.free_at.load(Ordering::Relaxed)))
    }

    /// Returns whether a script keeps the server busy at `now`, as far as the proxy knows.
    pub(crate) fn state(&self, now: BootTime) -> BusyState {
        match () {
            () if self.is_busy() => BusyState::Busy,
            () if now.since(self.free_at()) < STALL_AFTER => BusyState::Free,
            () => BusyState::Unasked,
        }
    }

    /// Returns how many times the server was found free. Read this count before sending a command, and pass it to `Hold::server_is_busy` if
    /// the server refuses the command.
    pub(crate) fn times_free(&self) -> u64 {
        self.times_free.load(Ordering::Relaxed)
    }

    /// Subscribes to the busy server's refusal. Each repeated refusal counts as a change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Busy>> {
        self.refusal.subscribe()
    }

    pub(super) fn is_busy(&self) -> bool {
        self.refusal.borrow().is_some()
    }

    /// Records a refusal, unless the server was found free after the command was sent. Returns whether the server has just become busy.
    pub(super) fn on_refused(&self, error: &str, times_free: u64, asked_at: BootTime) -> bool {
        let mut became_busy = false;
        self.refusal.send_if_modified(|published| {
            if self.times_free() != times_free {
                return false;
            }
            became_busy = published.is_none();
            *published = Some(Busy {
                says: error.into(),
                asked_at: published
                    .as_ref()
                    .map_or(asked_at, |busy| busy.asked_at.max(asked_at)),
            });
            true
        });
        became_busy
    }
}

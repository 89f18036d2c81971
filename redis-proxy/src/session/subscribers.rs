//! Passes kept subscribers from one master to the next, so that they miss no message.
//!
//! ```text
//! old master   other clients leave ─ pause ─ subscribers get their last messages ─ count to the leader ─ release
//! new master   count from the leader ─ pause and promotion ─ subscribers subscribe again ─ unpause ─ other clients
//! ```
//!
//! A paused server sends no message while it runs no command, because it expires no key. Even a read may cause a message.
//! Each side vouches only for the time
//! in which its pause is certain to last. The count only ends the wait early, so no guarantee depends on it.

use super::watched::wait_until;
use redoubt_env::{Env, planted};
use redoubt_types::{BootTime, Epoch};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// How long the old master waits until its subscribers have their last messages.
pub(crate) const LAST_MESSAGES_MAX: Duration = Duration::from_secs(1);
/// How long the new master waits for the next subscriber.
const NEXT_ARRIVAL_MAX: Duration = Duration::from_millis(500);
/// How long the new master waits for all subscribers, from its promotion on. The promotion's pause MUST last longer.
pub(crate) const ARRIVALS_MAX: Duration = Duration::from_secs(2);

/// Whether the old master's server may still send messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Silence {
    #[default]
    Awaited,
    Until(BootTime),
    /// The server was not paused.
    Failed,
}

/// The subscribers that leave a session.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    /// Each subscriber that waits for its last messages holds a receiver.
    pub(crate) silence: watch::Sender<Silence>,
    released: AtomicU32,
}

impl Departures {
    /// Counts a subscriber that has got every message, and will come to the next master.
    pub(crate) fn count_released(&self) {
        self.released.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of released subscribers, if the server has been silent until the session's end at `now`.
    pub(crate) fn released(&self, now: BootTime) -> u32 {
        let is_silent = matches!(*self.silence.borrow(), Silence::Until(until) if now < until);
        self.released.load(Ordering::Relaxed) * u32::from(is_silent)
    }
}

/// The subscribers that a promoted server waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Awaited {
    /// The epoch that has released them.
    pub(crate) from: Epoch,
    pub(crate) count: u32,
    pub(crate) until: BootTime,
}

/// The subscribers that come to a session. Other clients wait until they have come.
#[derive(Debug, Default)]
pub(crate) struct Arrivals(watch::Sender<Option<Awaited>>);

impl Arrivals {
    /// Begins the wait. The server's writes MUST stay paused until [`Arrivals::wait_for_all`] has returned.
    pub(crate) fn expect(&self, awaited: Awaited) {
        self.0.send_replace(Some(awaited));
    }

    /// Whether a subscriber that has left the epoch `from` has missed no message so far.
    pub(crate) fn expects(&self, from: Epoch, now: BootTime) -> bool {
        let is_in_time = self
            .0
            .borrow()
            .is_some_and(|it| it.from == from && now < it.until);
        is_in_time || planted::on("late_subscriber_is_kept")
    }

    /// Records that a subscriber has come, and begins to repeat its subscriptions. The wait for the next one begins again.
    pub(crate) fn note_arrival(&self) {
        self.0.send_modify(|_| ());
    }

    /// Counts a subscriber whose subscriptions the server has confirmed. Returns `false` if it may have missed a message before that.
    pub(crate) fn admit(&self, from: Epoch, now: BootTime) -> bool {
        let is_in_time = self.expects(from, now);
        self.0.send_if_modified(|awaited| {
            let awaited = awaited.as_mut().filter(|_| is_in_time);
            awaited.map(|it| it.count = it.count.saturating_sub(1)).is_some()
        });
        is_in_time
    }

    /// Waits for the subscribers, and then admits no more of them. Returns the number of subscribers that have not come.
    pub(crate) async fn wait_for_all(&self, env: &Env) -> u32 {
        let mut changes = self.0.subscribe();
        loop {
            let awaited = changes.borrow_and_update().filter(|it| it.count > 0);
            let Some(left) = awaited.map(|it| it.until.since(env.now()).min(NEXT_ARRIVAL_MAX)) else {
                break;
            };
            if env.timeout(left, changes.changed()).await.is_err() {
                break;
            }
        }
        self.0
            .send_modify(|awaited| awaited.iter_mut().for_each(|it| it.until = BootTime::default()));
        self.0.borrow().map_or(0, |it| it.count)
    }

    /// Lets the other clients in.
    pub(crate) fn open(&self) {
        self.0.send_replace(None);
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Waits until clients without subscriptions may be served.
    pub(crate) async fn opened(&self) {
        wait_until(&mut self.0.subscribe(), Option::is_none).await;
    }
}

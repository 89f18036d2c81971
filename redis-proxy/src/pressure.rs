//! Limits how much clients may send, so that the server's replica buffer never overflows. An overflow would cut the capture link
//! permanently, and end the session.
//!
//! There are two limits:
//!
//! - Clients stop when the uncommitted bytes exceed a maximum, and resume below half of that maximum.
//! - At most a fixed number of request bytes is forwarded between two barriers, since only barriers show how much the server has written.
//!   Otherwise clients that resume all at once, as after an outage, could write any amount unnoticed.
//!
//! Each barrier's reply is checked against the first limit before it resets the second limit. If the capture task did that check, several
//! barriers could let more requests pass before the task ran. This module must not know a socket.

use redoubt_env::planted;
use redoubt_types::Offset;
use redoubt_types::limits::PASSED_BYTES_MAX;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, watch};

/// The number of request bytes that had been forwarded at some moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(u64);

/// The backpressure that protects the server's replica buffer.
#[derive(Debug)]
pub struct Pressure {
    uncommitted_max: u64,
    known: Mutex<Known>,
    on: watch::Sender<bool>,
    /// The total of forwarded request bytes.
    passed: AtomicU64,
    /// The value of `passed` when the newest answered barrier was sent.
    fenced_at: AtomicU64,
    /// Notified at each barrier.
    fenced: Notify,
}

#[derive(Debug)]
struct Known {
    written: Offset,
    captured: Offset,
    committed: Offset,
    capture_is_down: bool,
    heavy: bool,
}

impl Known {
    fn uncommitted(&self) -> u64 {
        let end = if planted::on("capture_alone_presses") {
            self.captured
        } else {
            self.captured.max(self.written)
        };
        end.since(self.committed).unwrap_or(0)
    }
}

impl Pressure {
    /// Creates the state at the offset `committed`. Clients stop when more than `uncommitted_max` bytes are uncommitted.
    pub(crate) fn new(uncommitted_max: u64, committed: Offset) -> Self {
        Pressure {
            uncommitted_max,
            known: Mutex::new(Known {
                written: committed,
                captured: committed,
                committed,
                capture_is_down: false,
                heavy: false,
            }),
            on: watch::Sender::new(false),
            passed: AtomicU64::new(0),
            fenced_at: AtomicU64::new(0),
            fenced: Notify::new(),
        }
    }

    /// Records capture's progress. While capture is down clients may not write, because their writes could not be confirmed as durable
    /// (H12).
    pub fn capture(&self, captured: Offset, committed: Offset, is_down: bool) {
        let mut known = self.lock();
        known.captured = captured;
        known.committed = committed;
        known.capture_is_down = is_down;
        self.weigh(known);
    }

    /// Returns the number of bytes that are written and not committed.
    pub(crate) fn uncommitted(&self) -> u64 {
        self.lock().uncommitted()
    }

    /// Returns how much has been forwarded. Call it *before* sending a barrier, which does not cover later requests.
    pub(crate) fn mark(&self) -> Mark {
        Mark(self.passed.load(Ordering::Relaxed))
    }

    /// Records the server's offset from a barrier's reply. `asked` is the mark that was taken before the barrier was sent.
    pub(crate) fn written(&self, written: Offset, asked: Mark) {
        let mut known = self.lock();
        // Several connections send barriers, so their replies may overtake each other.
        known.written = known.written.max(written);
        self.weigh(known);
        let counted = if planted::on("fence_counts_what_came_after_it") {
            self.mark()
        } else {
            asked
        };
        self.count_until(counted);
    }

    /// Records that the server refused a barrier with `-BUSY`. `asked` is the mark that was taken before the barrier was sent. The requests
    /// right before the barrier were refused too, and wrote nothing. Requests from just before the server became busy may have written, but
    /// no more of them than may pass between two barriers.
    pub(crate) fn refused(&self, asked: Mark) {
        self.count_until(asked);
    }

    fn count_until(&self, mark: Mark) {
        self.fenced_at.fetch_max(mark.0, Ordering::Relaxed);
        self.fenced.notify_waiters();
    }

    /// Turns backpressure on or off. Bytes count as soon as the server has written them, even if they are not captured. After an outage
    /// such bytes fill the server's replica buffer, and more writes would overflow it.
    fn weigh(&self, mut known: MutexGuard<'_, Known>) {
        let uncommitted = known.uncommitted();
        known.heavy |= uncommitted > self.uncommitted_max;
        known.heavy &= uncommitted >= self.uncommitted_max / 2;
        let now = known.heavy || known.capture_is_down;
        // Publish under the lock, or an older decision could be published last.
        self.on.send_if_modified(|on| std::mem::replace(on, now) != now);
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        // Each field is valid by itself, so the state is still usable after a panic.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that `bytes` of requests were forwarded.
    pub(crate) fn passed(&self, bytes: usize) {
        self.passed.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Whether requests may be forwarded before the next barrier.
    pub(crate) fn may_pass(&self) -> bool {
        // Load in this order, so that `passed` is never below the mark.
        let fenced_at = self.fenced_at.load(Ordering::Relaxed);
        let since = self.passed.load(Ordering::Relaxed).saturating_sub(fenced_at);
        since < PASSED_BYTES_MAX || planted::on("passed_without_bound")
    }

    /// Requests a barrier with `ask` and waits for it, unless requests may already be forwarded. Cancel-safe.
    pub(crate) async fn wait_fence(&self, ask: impl FnOnce()) {
        let fenced = self.fenced.notified();
        // Check after subscribing, so that a barrier that is answered in between is not missed.
        if self.may_pass() {
            return;
        }
        ask();
        fenced.await;
    }

    /// Requests a barrier with `ask`, and waits until one is answered, even with `BUSY`. Cancel-safe.
    pub(crate) async fn next_fence(&self, ask: impl FnOnce()) {
        let fenced = self.fenced.notified();
        ask();
        fenced.await;
    }

    /// Subscribes to whether clients are held back.
    pub fn watch(&self) -> watch::Receiver<bool> {
        self.on.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: u64) -> Offset {
        Offset::new(offset)
    }

    fn pressed(p: &Pressure) -> bool {
        *p.watch().borrow()
    }

    #[test]
    fn it_has_two_marks() {
        let p = Pressure::new(1000, at(70));
        p.capture(at(1070), at(70), false);
        assert!(!pressed(&p), "as much as is allowed");
        p.capture(at(1071), at(70), false);
        assert!(pressed(&p));
        p.capture(at(1071), at(571), false);
        assert!(pressed(&p), "half is not below half");
        p.capture(at(1071), at(572), false);
        assert!(!pressed(&p));
    }

    #[test]
    fn what_the_server_has_written_presses_before_it_is_captured() {
        let p = Pressure::new(1000, at(0));
        p.written(at(1000), p.mark());
        assert!(!pressed(&p));
        p.written(at(1001), p.mark());
        assert!(pressed(&p));
        p.capture(at(14), at(14), false);
        assert!(
            pressed(&p),
            "what is captured is committed, what is written is not"
        );
        p.capture(at(600), at(502), false);
        assert!(!pressed(&p));
    }

    #[test]
    fn it_is_on_while_capture_is_down() {
        let p = Pressure::new(1000, at(0));
        p.capture(at(0), at(0), true);
        p.written(at(1), p.mark());
        assert!(pressed(&p), "a fence changes nothing about it");
        p.capture(at(0), at(0), false);
        assert!(!pressed(&p));
    }

    #[test]
    fn a_fence_stops_clients_before_it_lets_more_pass() {
        let p = Pressure::new(1000, at(0));
        p.passed(PASSED_BYTES_MAX as usize);
        assert!(!p.may_pass());
        p.written(at(5000), p.mark());
        assert!(p.may_pass() && pressed(&p));
    }

    #[test]
    fn a_fence_counts_for_what_was_passed_before_it_and_for_nothing_else() {
        let p = Pressure::new(u64::MAX, at(0));
        p.passed(1);
        let (older, newer) = (p.mark(), {
            p.passed(PASSED_BYTES_MAX as usize);
            p.mark()
        });
        p.written(at(1), older);
        assert!(!p.may_pass(), "all but one byte came behind it");
        p.written(at(2), newer);
        assert!(p.may_pass());
        p.written(at(1), older);
        assert!(p.may_pass(), "an older one takes nothing back");
    }

    #[cfg(feature = "planted-bugs")]
    #[test]
    fn catches_a_fence_that_counts_for_what_came_after_it() {
        planted::assert_catches(
            "a_fence_counts_for_what_was_passed_before_it_and_for_nothing_else",
            "fence_counts_what_came_after_it",
        );
    }
}

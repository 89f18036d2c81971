//! Limits how much clients may send, so that the server's replica buffer never overflows. An overflow would permanently cut the capture
//! link (the replication connection on which the proxy receives the server's writes), and end the session.
//!
//! There are two limits:
//!
//! - Clients stop when the uncommitted bytes exceed a maximum, and resume below half of that maximum.
//! - At most a fixed number of request bytes is forwarded between two barriers. A barrier is a request for the server's replication offset,
//!   and only its reply shows how much the server has written. Without this limit, clients that resume all at once, as after an outage,
//!   could write any amount unnoticed.
//!
//! Both limits shrink with the server's backlog, so that the backlog holds all uncommitted bytes. A restarted proxy and the compaction of a
//! full journal read them from there.
//!
//! When a barrier's reply arrives, this module checks the first limit, and only then resets the byte count of the second limit. The check
//! is not left to the capture task, because several barriers could reset the count before that task runs.
//!
//! This module does no I/O.

use redoubt_env::planted;
use redoubt_types::Offset;
use redoubt_types::limits::{PASSED_BYTES_MAX, PIPELINE_BATCH_BYTES_MAX};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, watch};

/// The smallest backlog that the limits follow. Lower limits would let only one command pass at a time.
const BACKLOG_BYTES_MIN: u64 = 256 * 1024;

/// The number of request bytes that had been forwarded at some moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(u64);

/// The backpressure that protects the server's replica buffer.
#[derive(Debug)]
pub struct Pressure {
    uncommitted_max: u64,
    /// The size of the server's backlog.
    backlog_bytes: AtomicU64,
    /// The size that a client's command has given the backlog since the last inspection.
    shrunk_bytes: AtomicU64,
    progress: Mutex<StreamProgress>,
    is_active: watch::Sender<bool>,
    /// The total of forwarded request bytes.
    passed: AtomicU64,
    /// The value of `passed` when the newest answered barrier was sent.
    passed_at_barrier: AtomicU64,
    /// The newest value of `passed` that a barrier is certain to follow.
    passed_at_batch: AtomicU64,
    /// Notified at each barrier.
    barrier_replied: Notify,
}

#[derive(Debug)]
struct StreamProgress {
    written: Offset,
    captured: Offset,
    committed: Offset,
    capture_is_down: bool,
    is_over_limit: bool,
}

impl StreamProgress {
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
            backlog_bytes: AtomicU64::new(u64::MAX),
            shrunk_bytes: AtomicU64::new(u64::MAX),
            progress: Mutex::new(StreamProgress {
                written: committed,
                captured: committed,
                committed,
                capture_is_down: false,
                is_over_limit: false,
            }),
            is_active: watch::Sender::new(false),
            passed: AtomicU64::new(0),
            passed_at_barrier: AtomicU64::new(0),
            passed_at_batch: AtomicU64::new(0),
            barrier_replied: Notify::new(),
        }
    }

    /// Records the size of the server's backlog. A quarter of it may be uncommitted, and an eighth may pass between two barriers. The rest
    /// is for the batches that cross these limits.
    pub(crate) fn fit_to_backlog(&self, bytes: u64) {
        let progress = self.lock();
        // The inspection may have read `bytes` before that command ran.
        let bytes = bytes.min(self.shrunk_bytes.swap(u64::MAX, Ordering::Relaxed));
        self.backlog_bytes
            .store(bytes.max(BACKLOG_BYTES_MIN), Ordering::Relaxed);
        self.update_backpressure(progress);
    }

    /// Records that a client's command has made the backlog smaller. Clients could overrun it before the next inspection.
    pub(crate) fn on_backlog_shrunk(&self, bytes: u64) {
        let progress = self.lock();
        self.shrunk_bytes.store(bytes, Ordering::Relaxed);
        self.backlog_bytes
            .fetch_min(bytes.max(BACKLOG_BYTES_MIN), Ordering::Relaxed);
        self.update_backpressure(progress);
    }

    /// Returns the size at which a pipeline batch is full. Each thread can send one batch beyond both limits, because a batch counts only
    /// once it is filled. So a batch gets a thirty-second of the backlog at most.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        (self.backlog_bytes.load(Ordering::Relaxed) / 32).min(PIPELINE_BATCH_BYTES_MAX as u64) as usize
    }

    /// Whether the capture link is down. Another process may listen at the server's address then.
    pub(crate) fn is_capture_down(&self) -> bool {
        self.lock().capture_is_down
    }

    /// Records how far the server's stream is captured and committed. While the capture link is down, clients may not write, because their
    /// writes could not be confirmed as durable (H12).
    pub fn capture(&self, captured: Offset, committed: Offset, is_down: bool) {
        let mut progress = self.lock();
        progress.captured = captured;
        progress.committed = committed;
        progress.capture_is_down = is_down;
        self.update_backpressure(progress);
    }

    /// Returns the number of bytes that are written and not committed.
    pub(crate) fn uncommitted(&self) -> u64 {
        self.lock().uncommitted()
    }

    /// Returns how many request bytes have been forwarded so far. Call this *before* sending a barrier, because a barrier does not cover
    /// the requests that are forwarded after it.
    pub(crate) fn mark(&self) -> Mark {
        Mark(self.passed.load(Ordering::Relaxed))
    }

    /// Records the server's offset from a barrier's reply. `sent_at` is the mark that was taken before the barrier was sent.
    pub(crate) fn on_barrier_offset(&self, written: Offset, sent_at: Mark) {
        let mut progress = self.lock();
        // Several connections send barriers, so their replies may overtake each other.
        progress.written = progress.written.max(written);
        self.update_backpressure(progress);
        let counted = if planted::on("fence_counts_what_came_after_it") {
            self.mark()
        } else {
            sent_at
        };
        self.count_until(counted);
    }

    /// Records that the server refused a barrier with `-BUSY`. `sent_at` is the mark that was taken before the barrier was sent.
    ///
    /// More requests may now pass, although the server's offset is unknown. This is safe because the busy server also refused the requests
    /// right before the barrier, so they wrote nothing. Requests that arrived before the server became busy may have written. But their
    /// total size is within the limit that applies between two barriers.
    pub(crate) fn on_barrier_refused(&self, sent_at: Mark) {
        self.count_until(sent_at);
    }

    fn count_until(&self, mark: Mark) {
        self.passed_at_barrier.fetch_max(mark.0, Ordering::Release);
        self.barrier_replied.notify_waiters();
    }

    /// Turns backpressure on or off. Bytes count as uncommitted as soon as the server has written them, even if they are not captured yet.
    /// After an outage, the uncaptured bytes fill the server's replica buffer, and more writes would overflow that buffer.
    fn update_backpressure(&self, mut progress: MutexGuard<'_, StreamProgress>) {
        let uncommitted = progress.uncommitted();
        let limit = self
            .uncommitted_max
            .min(self.backlog_bytes.load(Ordering::Relaxed) / 4);
        progress.is_over_limit |= uncommitted > limit;
        progress.is_over_limit &= uncommitted >= limit / 2;
        let should_stop = progress.is_over_limit || progress.capture_is_down;
        // Publish under the lock, or an older decision could be published last.
        self.is_active
            .send_if_modified(|on| std::mem::replace(on, should_stop) != should_stop);
    }

    fn lock(&self) -> MutexGuard<'_, StreamProgress> {
        // Each field is valid by itself, so the state is still usable after a panic.
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that `bytes` of requests were forwarded.
    pub(crate) fn passed(&self, bytes: usize) {
        self.passed.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Works like [`Pressure::passed`], for a batch that ends with a barrier.
    pub(crate) fn passed_batch(&self, bytes: usize) {
        self.passed(bytes);
        self.expect_barrier();
    }

    /// Records that a barrier will follow the requests that were forwarded so far.
    pub(crate) fn expect_barrier(&self) {
        self.passed_at_batch.fetch_max(self.mark().0, Ordering::Relaxed);
    }

    /// Waits until the barriers that are expected now are answered. Returns the server's offset. Cancel-safe.
    pub(crate) async fn written_after_batches(&self) -> Offset {
        let mark = self.passed_at_batch.load(Ordering::Relaxed);
        loop {
            let barrier_replied = self.barrier_replied.notified();
            if self.passed_at_barrier.load(Ordering::Acquire) >= mark {
                return self.lock().written;
            }
            barrier_replied.await;
        }
    }

    /// Whether requests may be forwarded before the next barrier.
    pub(crate) fn may_pass(&self) -> bool {
        // Load in this order, so that `passed` is never below the mark.
        let passed_at_barrier = self.passed_at_barrier.load(Ordering::Acquire);
        let since = self.mark().0.saturating_sub(passed_at_barrier);
        let limit = PASSED_BYTES_MAX.min(self.backlog_bytes.load(Ordering::Relaxed) / 8);
        since < limit || planted::on("passed_without_bound")
    }

    /// Returns at once if requests may be forwarded. Otherwise calls `request_barrier`, and waits for a barrier's reply. Cancel-safe.
    pub(crate) async fn wait_for_barrier(&self, request_barrier: impl FnOnce()) {
        let barrier_replied = self.barrier_replied.notified();
        // Check after subscribing, so that a barrier that is answered in between is not missed.
        if self.may_pass() {
            return;
        }
        request_barrier();
        barrier_replied.await;
    }

    /// Requests a barrier with `request_barrier`, and waits until one is answered, even with `BUSY`. Cancel-safe.
    pub(crate) async fn next_barrier(&self, request_barrier: impl FnOnce()) {
        let barrier_replied = self.barrier_replied.notified();
        request_barrier();
        barrier_replied.await;
    }

    /// Works like [`Pressure::next_barrier`], but only a barrier that is sent after this call counts.
    pub(crate) async fn later_barrier(&self, request_barrier: impl Fn()) {
        // With one byte more, the later barriers have a mark that no earlier one has.
        let mark = self.passed.fetch_add(1, Ordering::Relaxed) + 1;
        while self.passed_at_barrier.load(Ordering::Acquire) < mark {
            self.next_barrier(&request_barrier).await;
        }
    }

    /// Returns a receiver whose value is `true` while clients must stop sending.
    pub fn watch(&self) -> watch::Receiver<bool> {
        self.is_active.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::offset;
    use futures_util::FutureExt;

    fn is_active(p: &Pressure) -> bool {
        *p.watch().borrow()
    }

    #[test]
    fn the_reply_to_an_earlier_barrier_is_no_later_barrier() {
        let p = Pressure::new(1000, offset(0));
        let (earlier, requests) = (p.mark(), AtomicU64::new(0));
        let mut later = Box::pin(p.later_barrier(|| _ = requests.fetch_add(1, Ordering::Relaxed)));
        assert_eq!(later.as_mut().now_or_never(), None);
        p.on_barrier_offset(offset(0), earlier);
        assert_eq!(later.as_mut().now_or_never(), None);
        assert_eq!(requests.load(Ordering::Relaxed), 2);
        p.on_barrier_offset(offset(0), p.mark());
        assert_eq!(later.now_or_never(), Some(()));
    }

    #[test]
    fn clients_stop_above_the_limit_and_resume_below_half() {
        let p = Pressure::new(1000, offset(70));
        p.capture(offset(1070), offset(70), false);
        assert!(!is_active(&p), "as much as is allowed");
        p.capture(offset(1071), offset(70), false);
        assert!(is_active(&p));
        p.capture(offset(1071), offset(571), false);
        assert!(is_active(&p), "half is not below half");
        p.capture(offset(1071), offset(572), false);
        assert!(!is_active(&p));
    }

    #[test]
    fn both_limits_follow_a_small_backlog() {
        let p = Pressure::new(32 << 20, offset(0));
        p.capture(offset((256 << 10) + 1), offset(0), false);
        p.passed(128 << 10);
        assert!(!is_active(&p) && p.may_pass());
        p.fit_to_backlog(1 << 20);
        assert!(is_active(&p) && !p.may_pass());
        p.fit_to_backlog(256 << 20);
        assert!(!is_active(&p) && p.may_pass());
    }

    #[test]
    fn a_clients_smaller_backlog_counts_at_once_and_outlasts_an_earlier_inspection() {
        let p = Pressure::new(32 << 20, offset(0));
        p.capture(offset(1 << 20), offset(0), false);
        p.on_backlog_shrunk(1 << 20);
        assert!(is_active(&p));
        p.fit_to_backlog(256 << 20);
        assert!(is_active(&p));
        p.fit_to_backlog(256 << 20);
        assert!(!is_active(&p));
    }

    #[test]
    fn a_small_backlog_holds_a_batch_of_each_of_eight_threads_beyond_both_limits() {
        let (p, backlog, command) = (Pressure::new(32 << 20, offset(0)), 768 << 10, 30_000);
        assert_eq!(p.batch_bytes_max(), PIPELINE_BATCH_BYTES_MAX);
        p.fit_to_backlog(backlog);
        let mut written = 0;
        while !is_active(&p) {
            written += 1024;
            p.on_barrier_offset(offset(written), p.mark());
        }
        while p.may_pass() {
            written += 1024;
            p.passed(1024);
        }
        assert!(written + 8 * (p.batch_bytes_max() as u64 + command) <= backlog);
    }

    #[test]
    fn written_bytes_count_before_they_are_captured() {
        let p = Pressure::new(1000, offset(0));
        p.on_barrier_offset(offset(1000), p.mark());
        assert!(!is_active(&p));
        p.on_barrier_offset(offset(1001), p.mark());
        assert!(is_active(&p));
        p.capture(offset(14), offset(14), false);
        assert!(
            is_active(&p),
            "what is captured is committed, what is written is not"
        );
        p.capture(offset(600), offset(502), false);
        assert!(!is_active(&p));
    }

    #[test]
    fn backpressure_is_on_while_capture_is_down() {
        let p = Pressure::new(1000, offset(0));
        p.capture(offset(0), offset(0), true);
        p.on_barrier_offset(offset(1), p.mark());
        assert!(is_active(&p), "a fence changes nothing about it");
        p.capture(offset(0), offset(0), false);
        assert!(!is_active(&p));
    }

    #[test]
    fn a_barrier_stops_clients_before_it_lets_more_pass() {
        let p = Pressure::new(1000, offset(0));
        p.passed(PASSED_BYTES_MAX as usize);
        assert!(!p.may_pass());
        p.on_barrier_offset(offset(5000), p.mark());
        assert!(p.may_pass() && is_active(&p));
    }

    #[test]
    fn a_barrier_covers_only_the_requests_forwarded_before_it() {
        let p = Pressure::new(u64::MAX, offset(0));
        p.passed(1);
        let older = p.mark();
        p.passed(PASSED_BYTES_MAX as usize);
        let newer = p.mark();
        p.on_barrier_offset(offset(1), older);
        assert!(!p.may_pass(), "all but one byte came behind it");
        p.on_barrier_offset(offset(2), newer);
        assert!(p.may_pass());
        p.on_barrier_offset(offset(1), older);
        assert!(p.may_pass(), "an older one takes nothing back");
    }

    #[cfg(feature = "planted-bugs")]
    #[test]
    fn catches_a_barrier_that_covers_later_requests() {
        planted::assert_catches(
            "a_barrier_covers_only_the_requests_forwarded_before_it",
            "fence_counts_what_came_after_it",
        );
    }
}

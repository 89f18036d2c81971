//! Decides how long an append waits for the writes that the server is about to stream.
//!
//! An append costs nearly as much for one write as for fifty, so it is cheaper if all clients share it. A commit releases many replies
//! together, and the next commands of those clients reach the server within a moment. If the first effect left at once, the other clients
//! would wait for its commit and then for their own.
//!
//! The append waits only for barriers that are certain to come. A shared connection sends one with each batch. On dedicated connections,
//! the barrier follows the replies, so its offset includes the writes in between. If the append lacked those writes, the replies would wait
//! for a second commit.
//!
//! The append never waits for a client, or for a blocked command. If a lone client sends one request at a time, its write
//! waits for no further round trip.
//!
//! This module has no part in what counts as committed.

use crate::session::backpressure::Pressure;
use redoubt_types::Offset;
use std::time::Duration;

/// The longest wait. Timers add up to 1 ms. A slow command, even a read, can delay the earlier writes of other clients by this much.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(2);
/// How many round trips to the server an append may wait for.
const ROUND_TRIPS_MAX: u32 = 3;
/// An append of this size does not wait, because its fixed cost is already small beside the cost of its writes.
const BYTES_MAX: u64 = 256 * 1024;

/// The wait of one append.
pub(super) struct Gathering {
    start: Offset,
    /// The server's offset at the last round trip.
    written: Offset,
    round_trips: u32,
}

impl Gathering {
    /// Begins the wait of the append that starts at `start`.
    pub(super) fn new(start: Offset) -> Self {
        Gathering {
            start,
            written: start,
            round_trips: 0,
        }
    }

    /// Whether the server has written bytes after `captured` that the append should include.
    pub(super) async fn expects_more(&mut self, pressure: &Pressure, captured: Offset) -> bool {
        if captured.since(self.start) >= Some(BYTES_MAX) {
            return false;
        }
        if captured >= self.written && self.round_trips < ROUND_TRIPS_MAX {
            self.round_trips += 1;
            // Let the workers write the released replies, and send the commands that have arrived.
            tokio::task::yield_now().await;
            self.written = pressure.written_after_batches().await;
        }
        captured < self.written
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::offset;
    use futures_util::FutureExt;

    fn start() -> (Gathering, Pressure) {
        (Gathering::new(offset(0)), Pressure::new(1 << 20, offset(0)))
    }

    /// Returns the decision at `captured`, unless it needs a reply from the server.
    fn decide_alone(gathering: &mut Gathering, pressure: &Pressure, captured: u64) -> Option<bool> {
        let mut decision = Box::pin(gathering.expects_more(pressure, offset(captured)));
        (0..2).find_map(|_| decision.as_mut().now_or_never())
    }

    /// Sends a batch after the wait has begun, and answers it at the offset `written`. Returns the decision at `captured`.
    fn decide_after_batch(
        gathering: &mut Gathering,
        pressure: &Pressure,
        captured: u64,
        written: u64,
    ) -> bool {
        let mut decision = Box::pin(gathering.expects_more(pressure, offset(captured)));
        assert_eq!(decision.as_mut().now_or_never(), None);
        pressure.passed_batch(10);
        assert_eq!(decision.as_mut().now_or_never(), None);
        pressure.on_barrier_offset(offset(written), pressure.mark());
        decision.now_or_never().unwrap()
    }

    #[test]
    fn an_append_waits_for_three_batches_at_most() {
        let (mut gathering, pressure) = start();
        for captured in [100, 200, 300] {
            assert!(decide_after_batch(
                &mut gathering,
                &pressure,
                captured,
                captured + 100
            ));
            pressure.passed_batch(10);
            // The rest of the answered batch's effects needs no further round trip.
            assert_eq!(decide_alone(&mut gathering, &pressure, captured + 50), Some(true));
        }
        assert_eq!(decide_alone(&mut gathering, &pressure, 400), Some(false));
    }

    #[test]
    fn a_batch_without_writes_ends_the_wait() {
        let (mut gathering, pressure) = start();
        assert!(!decide_after_batch(&mut gathering, &pressure, 100, 100));
    }

    #[test]
    fn a_large_append_does_not_wait() {
        let (mut gathering, pressure) = start();
        pressure.passed_batch(10);
        assert_eq!(decide_alone(&mut gathering, &pressure, BYTES_MAX), Some(false));
        assert_eq!(decide_alone(&mut gathering, &pressure, BYTES_MAX - 1), None);
    }

    #[test]
    fn an_append_includes_the_writes_that_the_barrier_of_dedicated_replies_covers() {
        let (mut gathering, pressure) = start();
        pressure.passed(10);
        pressure.expect_barrier();
        let mut decision = Box::pin(gathering.expects_more(&pressure, offset(100)));
        assert_eq!((0..2).find_map(|_| decision.as_mut().now_or_never()), None);
        pressure.on_barrier_offset(offset(150), pressure.mark());
        assert_eq!(decision.now_or_never(), Some(true));
    }

    #[test]
    fn an_append_does_not_wait_for_a_blocked_command_on_a_dedicated_connection() {
        let (mut gathering, pressure) = start();
        pressure.passed(10);
        assert_eq!(decide_alone(&mut gathering, &pressure, 100), Some(false));
    }
}

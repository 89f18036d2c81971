//! Limits how many commands a client may have in flight while it shares a server connection with other clients.
//!
//! The proxy sends commands in pipeline batches. Each batch ends with a *barrier*, a request for the server's replication offset. The proxy
//! must keep each whole reply in memory until the server has answered the barrier of that reply's batch. A reply's size is unknown until
//! the reply arrives, so the limit depends on the sizes of the client's recent replies. The limit starts low, grows with each small reply,
//! and shrinks when replies get larger.
//!
//! This module sees only sizes and counts, and does no I/O.

use redoubt_types::limits::{
    CLIENT_HELD_BYTES_MAX, SHARED_CLIENT_IN_FLIGHT_INITIAL, SHARED_CLIENT_IN_FLIGHT_MAX,
    SHARED_CLIENT_REPLY_BYTES_MAX,
};

/// Each complete reply reduces `largest` by the fraction `1 / DECAY_DIVISOR` of its value, for example from 1600 to 1500 bytes.
const DECAY_DIVISOR: usize = 16;

/// The limit on one client's commands in flight.
#[derive(Debug, Default)]
pub(super) struct InFlightLimit {
    /// The number of complete replies, counted up to the highest limit. Each of them raises the limit by one.
    replies: usize,
    /// The size of the largest recent reply. It decays with each later reply.
    largest: usize,
    /// The number of bytes received so far of the reply that is arriving now.
    current: usize,
}

impl InFlightLimit {
    /// Records that another `bytes` bytes of a reply have arrived. `ends` says whether the reply is now complete.
    pub(super) fn received(&mut self, bytes: usize, ends: bool) {
        self.current += bytes;
        self.largest = self.largest.max(self.current);
        if ends {
            let faded = self.largest - self.largest.div_ceil(DECAY_DIVISOR);
            self.largest = faded.max(self.current);
            self.replies = (self.replies + 1).min(SHARED_CLIENT_IN_FLIGHT_MAX);
            self.current = 0;
        }
    }

    /// Whether one more command may be sent. `unanswered` is the number of commands in flight. `kept` is the number of reply bytes that
    /// wait to be written to the client.
    pub(super) fn has_space(&self, unanswered: usize, kept: usize) -> bool {
        let expected = unanswered.saturating_add(1).saturating_mul(self.largest);
        let window = (SHARED_CLIENT_IN_FLIGHT_INITIAL + self.replies).min(SHARED_CLIENT_IN_FLIGHT_MAX);
        unanswered < window && kept.saturating_add(expected) < CLIENT_HELD_BYTES_MAX
    }

    /// Returns the size of the largest recent reply.
    pub(super) fn largest(&self) -> usize {
        self.largest
    }

    /// Whether the client's replies are too large to keep until a whole pipeline batch has arrived.
    pub(super) fn is_exceeded(&self) -> bool {
        self.largest > SHARED_CLIENT_REPLY_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn small_replies_raise_the_limit() {
        let mut limit = InFlightLimit::default();
        assert!(limit.has_space(SHARED_CLIENT_IN_FLIGHT_INITIAL - 1, 0));
        assert!(!limit.has_space(SHARED_CLIENT_IN_FLIGHT_INITIAL, 0));
        (0..SHARED_CLIENT_IN_FLIGHT_MAX).for_each(|_| limit.received(5, true));
        assert!(limit.has_space(SHARED_CLIENT_IN_FLIGHT_MAX - 1, 0));
        assert!(!limit.has_space(SHARED_CLIENT_IN_FLIGHT_MAX, 0));
        assert!(!limit.is_exceeded());
    }

    #[test]
    fn large_reply_counts_before_it_is_complete() {
        let mut limit = InFlightLimit::default();
        limit.received(SHARED_CLIENT_REPLY_BYTES_MAX, false);
        assert!(!limit.is_exceeded());
        limit.received(1, false);
        assert!(limit.is_exceeded());
    }

    #[test]
    fn reply_that_blocks_all_sending_also_exceeds_the_limit() {
        let mut limit = InFlightLimit::default();
        limit.received(10 * CLIENT_HELD_BYTES_MAX, true);
        assert!(!limit.has_space(0, 0) && limit.is_exceeded());
    }

    proptest! {
        /// If no reply is larger than the recent replies, the replies to all commands in flight total less than `CLIENT_HELD_BYTES_MAX`.
        #[test]
        fn replies_of_a_known_size_stay_below_the_bound(
            sizes in prop::collection::vec(1usize..SHARED_CLIENT_REPLY_BYTES_MAX, 1..200),
        ) {
            let mut limit = InFlightLimit::default();
            for size in sizes {
                limit.received(size, true);
                let (mut unanswered, mut kept) = (0, 0);
                while limit.has_space(unanswered, kept) {
                    unanswered += 1;
                }
                prop_assert!(unanswered > 0, "a client that was answered may go on");
                kept += unanswered * size;
                prop_assert!(kept < CLIENT_HELD_BYTES_MAX);
            }
        }
    }
}

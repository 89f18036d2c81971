//! Limits how many commands of one shared client may be in flight.
//!
//! A reply's size is unknown until it arrives, and the whole reply must be kept until its pipeline batch's barrier is answered. So the
//! limit follows the client's recent replies. It starts low, grows with each small reply, and shrinks when replies get larger. This module
//! must not know a client.

use redoubt_types::limits::{
    CLIENT_HELD_BYTES_MAX, GUEST_ANSWER_BYTES_MAX, GUEST_UNANSWERED_FIRST, GUEST_UNANSWERED_MAX,
};

/// Each further reply reduces the remembered largest size by `1 / FORGET`.
const FORGET: usize = 16;

/// The limit on one client's commands in flight.
#[derive(Debug)]
pub(super) struct Allowance {
    window: usize,
    /// The size of the largest recent reply. It decays with each later reply.
    largest: usize,
    /// The size so far of the incoming reply.
    current: usize,
}

impl Default for Allowance {
    fn default() -> Self {
        Allowance {
            window: GUEST_UNANSWERED_FIRST,
            largest: 0,
            current: 0,
        }
    }
}

impl Allowance {
    /// Records `bytes` more of a reply. `ends` says whether they complete it.
    pub(super) fn received(&mut self, bytes: usize, ends: bool) {
        self.current += bytes;
        self.largest = self.largest.max(self.current);
        if ends {
            let faded = self.largest - self.largest.div_ceil(FORGET);
            self.largest = faded.max(self.current);
            self.window = (self.window + 1).min(GUEST_UNANSWERED_MAX);
            self.current = 0;
        }
    }

    /// Whether one more command may be sent, when `unanswered` are in flight and `kept` bytes wait to be written.
    pub(super) fn has_room(&self, unanswered: usize, kept: usize) -> bool {
        let expected = unanswered.saturating_add(1).saturating_mul(self.largest);
        unanswered < self.window && kept.saturating_add(expected) < CLIENT_HELD_BYTES_MAX
    }

    /// Returns the size of the largest recent reply.
    pub(super) fn largest(&self) -> usize {
        self.largest
    }

    /// Whether the client's replies are too large to keep until a whole pipeline batch has arrived.
    pub(super) fn is_exceeded(&self) -> bool {
        self.largest > GUEST_ANSWER_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn small_answers_earn_a_long_pipeline() {
        let mut allowance = Allowance::default();
        assert!(allowance.has_room(GUEST_UNANSWERED_FIRST - 1, 0));
        assert!(!allowance.has_room(GUEST_UNANSWERED_FIRST, 0));
        (0..GUEST_UNANSWERED_MAX).for_each(|_| allowance.received(5, true));
        assert!(allowance.has_room(GUEST_UNANSWERED_MAX - 1, 0));
        assert!(!allowance.has_room(GUEST_UNANSWERED_MAX, 0));
        assert!(!allowance.is_exceeded());
    }

    #[test]
    fn a_large_answer_counts_before_it_has_come_to_its_end() {
        let mut allowance = Allowance::default();
        allowance.received(GUEST_ANSWER_BYTES_MAX, false);
        assert!(!allowance.is_exceeded());
        allowance.received(1, false);
        assert!(allowance.is_exceeded());
    }

    #[test]
    fn a_client_with_nothing_on_its_way_is_never_kept_from_sending_for_long() {
        let mut allowance = Allowance::default();
        allowance.received(10 * CLIENT_HELD_BYTES_MAX, true);
        assert!(!allowance.has_room(0, 0) && allowance.is_exceeded());
    }

    proptest! {
        /// While replies don't grow, the kept and expected bytes stay below the limit.
        #[test]
        fn answers_like_those_before_stay_below_the_bound(
            sizes in prop::collection::vec(1usize..GUEST_ANSWER_BYTES_MAX, 1..200),
        ) {
            let mut allowance = Allowance::default();
            for size in sizes {
                allowance.received(size, true);
                let (mut unanswered, mut kept) = (0, 0);
                while allowance.has_room(unanswered, kept) {
                    unanswered += 1;
                }
                prop_assert!(unanswered > 0, "a client that was answered may go on");
                kept += unanswered * size;
                prop_assert!(kept < CLIENT_HELD_BYTES_MAX);
            }
        }
    }
}

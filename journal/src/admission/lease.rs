//! Decides whether the leader may propose a claim for the lease.
//!
//! Two rules keep leases from overlapping:
//!
//! - The leader counts a lease from the moment when it *applied* a renewal. The holder counts from the moment when it *sent* the renewal,
//!   and subtracts a margin. So the holder always sees the lease end before the leader does.
//! - A new leader can't know which renewals the previous leader has just acknowledged. So the new leader waits for one full lease duration
//!   after it applies the first entry of its own term.
//!
//! If either rule is dropped, the model loses a write (`lease_from_response`, `newleader_no_wait`).

use super::WriterState;
use redoubt_types::{BootTime, HolderId};
use std::time::Duration;

/// The leader's decision on a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseDecision {
    /// The leader may propose the claim. The proposal must include `seen_renewals`.
    Free {
        /// The number of renewals that the leader had applied when it decided.
        seen_renewals: u64,
    },
    /// Another holder's lease has not ended.
    Held {
        /// The time left, unless the lease is renewed.
        remaining: Duration,
    },
}

/// The time at which this node last applied a renewal. The node's state machine updates it.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseKeeper {
    renewals: u64,
    renewed_at: BootTime,
    term: Option<u64>,
}

impl LeaseKeeper {
    /// Records that an entry of Raft term `term` was applied at `now`. `renewals` is the total after that entry.
    pub(crate) fn on_applied(&mut self, term: u64, renewals: u64, now: BootTime) {
        if self.term != Some(term) || self.renewals != renewals {
            self.renewed_at = now;
        }
        self.term = Some(term);
        self.renewals = renewals;
    }

    /// Returns the time until the current lease expires, or zero if it has expired.
    pub fn remaining(&self, writer: &WriterState, now: BootTime) -> Duration {
        self.renewed_at.plus(writer.lease).since(now)
    }

    /// Decides whether `claimant` may become the writer now. The caller must be a leader that has applied an entry of its own term.
    pub fn decide(&self, writer: Option<&WriterState>, claimant: HolderId, now: BootTime) -> LeaseDecision {
        let free = LeaseDecision::Free {
            seen_renewals: self.renewals,
        };
        let Some(writer) = writer else { return free };
        // The current holder may claim the lease again at once. Any replies that it still holds back belong to its old epoch, and can't be
        // sent to clients in the new epoch.
        if writer.released || writer.holder == claimant {
            return free;
        }
        match self.remaining(writer, now) {
            Duration::ZERO => free,
            remaining => LeaseDecision::Held { remaining },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::LeaseDecision::{Free, Held};
    use super::*;
    use redoubt_types::{Epoch, WallTime};

    fn at(ms: u64) -> BootTime {
        BootTime::new(Duration::from_millis(ms))
    }

    fn writer(holder: u64) -> WriterState {
        WriterState {
            epoch: Epoch::FIRST,
            holder: HolderId::new(holder).unwrap(),
            name: String::new(),
            since: WallTime::default(),
            lease: Duration::from_millis(3000),
            released: false,
            renewed_wall: WallTime::default(),
        }
    }

    fn id(n: u64) -> HolderId {
        HolderId::new(n).unwrap()
    }

    #[test]
    fn another_holder_waits_until_the_lease_expires() {
        let mut k = LeaseKeeper::default();
        k.on_applied(1, 1, at(1000));
        let w = writer(7);
        let held = Held {
            remaining: Duration::from_millis(1),
        };
        assert_eq!(k.decide(Some(&w), id(8), at(3999)), held);
        assert_eq!(k.decide(Some(&w), id(8), at(4000)), Free { seen_renewals: 1 });
        k.on_applied(1, 2, at(3990));
        assert!(matches!(k.decide(Some(&w), id(8), at(4000)), Held { .. }));
    }

    #[test]
    fn an_entry_without_a_renewal_does_not_extend_the_lease() {
        let mut k = LeaseKeeper::default();
        k.on_applied(1, 1, at(1000));
        k.on_applied(1, 1, at(3000));
        assert_eq!(k.remaining(&writer(7), at(3000)), Duration::from_millis(1000));
    }

    #[test]
    fn a_new_leader_waits_a_full_lease() {
        let mut k = LeaseKeeper::default();
        k.on_applied(1, 1, at(1000));
        k.on_applied(2, 1, at(9000));
        let w = writer(7);
        assert!(matches!(k.decide(Some(&w), id(8), at(11_999)), Held { .. }));
        assert!(matches!(k.decide(Some(&w), id(8), at(12_000)), Free { .. }));
    }

    #[test]
    fn the_holder_itself_and_a_released_lease_need_no_wait() {
        let mut k = LeaseKeeper::default();
        k.on_applied(1, 1, at(1000));
        let w = writer(7);
        assert!(matches!(k.decide(Some(&w), id(7), at(1001)), Free { .. }));
        let w = WriterState { released: true, ..w };
        assert!(matches!(k.decide(Some(&w), id(8), at(1001)), Free { .. }));
        assert!(matches!(k.decide(None, id(8), at(0)), Free { .. }));
    }
}

//! Computes, for the holder of a lease, how long the lease is certainly valid and when to renew it.
//!
//! The holder never trusts the lease for longer than the journal does. The holder counts from the time when a request was *sent*. The
//! journal counts from the time when the request was *applied*, which is later. A margin allows for clocks that run at different rates.
//!
//! A lease that has expired is not yet lost, because only the journal can fence the holder's epoch. This module reads no clock and does no
//! I/O.

use redoubt_types::BootTime;
use std::time::Duration;

/// The timing parameters of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTerms {
    /// The lease's length, as the journal counts it.
    pub duration: Duration,
    /// The safety margin that the holder subtracts.
    pub margin: Duration,
    /// The time from one renewal to the next.
    pub renew_every: Duration,
}

/// A lease as its holder knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    terms: LeaseTerms,
    /// The send time of the newest request that is known to have renewed the lease.
    renewed_at: BootTime,
}

impl Lease {
    /// Returns a newly granted lease. `sent_at` is the time when the request for the lease was sent. A grant counts as a renewal.
    pub fn granted(terms: LeaseTerms, sent_at: BootTime) -> Self {
        Lease {
            terms,
            renewed_at: sent_at,
        }
    }

    /// Records a successful renewal, or a newly committed append, that was sent at `sent_at`. Responses may come in any order, and the
    /// response to an older request changes nothing. If the journal answers a retry with "duplicate", that retry has not renewed the lease
    /// and MUST NOT be reported here.
    pub fn renewed(&mut self, sent_at: BootTime) {
        self.renewed_at = self.renewed_at.max(sent_at);
    }

    /// Returns the time (exclusive) until which the lease is certainly valid.
    pub fn until(&self) -> BootTime {
        self.renewed_at
            .plus(self.terms.duration.saturating_sub(self.terms.margin))
    }

    /// Returns when the next renewal is due.
    pub(crate) fn renewal_due(&self) -> BootTime {
        self.renewed_at.plus(self.terms.renew_every)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::at;
    use proptest::prelude::*;

    const TERMS: LeaseTerms = LeaseTerms {
        duration: Duration::from_millis(3000),
        margin: Duration::from_millis(300),
        renew_every: Duration::from_millis(750),
    };

    #[test]
    fn h14_lease_counts_from_the_send_time_minus_a_margin() {
        let mut lease = Lease::granted(TERMS, at(1000));
        assert_eq!(lease.until(), at(3700));
        assert_eq!(lease.renewal_due(), at(1750));
        lease.renewed(at(2000));
        assert_eq!(lease.until(), at(4700));
        lease.renewed(at(1500));
        assert_eq!(lease.until(), at(4700), "a late answer takes nothing away");
    }

    proptest! {
        #[test]
        fn holder_never_trusts_the_lease_longer_than_the_journal(
            rounds in prop::collection::vec((0u64..2000, 0u64..5000, any::<bool>()), 1..20),
        ) {
            // Each request is sent, applied `delay` later, and perhaps answered. The journal counts from the last request that it applied.
            let (mut sent, mut applied) = (1000, 1000);
            let mut lease = Lease::granted(TERMS, at(sent));
            for (pause, delay, answered) in rounds {
                sent += pause;
                applied = applied.max(sent + delay);
                if answered {
                    lease.renewed(at(sent));
                }
                prop_assert!(lease.until() < at(applied).plus(TERMS.duration));
            }
        }
    }
}

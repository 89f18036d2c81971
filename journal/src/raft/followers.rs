//! Follows the progress of each member's log, as the leader sees it. This module is pure.
//!
//! A member may answer every heartbeat and still take no entries. Its disk may hang, or its link may drop large packets. Such a member is
//! *stalled*. A member is *reverted* if it lacks an entry that it has acknowledged, as after the restore of a disk's snapshot.

use redoubt_types::BootTime;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A member that lacks entries is stalled after this long without progress. By then, a member whose disk hangs has reported a slow disk.
pub(crate) const STALLED_AFTER: Duration = Duration::from_millis(3500);

/// The members' progress in the term in which this node leads. The leader is a member too.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    term: u64,
    members: BTreeMap<u64, Member>,
    /// Each member's highest acknowledgement: the leader's term, and the end of the entries.
    acknowledged: BTreeMap<u64, (u64, u64)>,
    reverted: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Member {
    /// The end of the entries that the member has acknowledged.
    end: u64,
    /// When the member last advanced, or lacked nothing.
    advanced_at: BootTime,
    stalled_for: Option<Duration>,
}

impl Followers {
    /// Records the `ends` of the members' logs. The leader's log ends at `log_end`. A member gets the time `patience` in addition.
    pub(crate) fn observe(
        &mut self,
        (term, log_end): (u64, u64),
        ends: impl Iterator<Item = (u64, u64)>,
        patience: Duration,
        now: BootTime,
    ) {
        if std::mem::replace(&mut self.term, term) != term {
            self.members.clear();
        }
        self.acknowledged.retain(|_, (of_term, _)| *of_term >= term);
        let observed = ends.map(|(id, end)| {
            let waiting = self.members.get(&id).filter(|it| it.end == end && end < log_end);
            let advanced_at = waiting.map_or(now, |it| it.advanced_at);
            let member = Member {
                end,
                advanced_at,
                stalled_for: Some(now.since(advanced_at)).filter(|idle| *idle >= STALLED_AFTER + patience),
            };
            (id, member)
        });
        self.members = observed.collect();
    }

    /// Returns how long the member has made no progress, if it is stalled.
    pub(crate) fn stalled_for(&self, id: u64) -> Option<Duration> {
        self.members.get(&id)?.stalled_for
    }

    pub(crate) fn record_acknowledgement(&mut self, term: u64, id: u64, end: u64) {
        let known = self.acknowledged.entry(id).or_default();
        *known = (term, end).max(*known);
    }

    /// Returns the end of the entries that the member has acknowledged in `term`.
    pub(crate) fn acknowledged_end(&self, term: u64, id: u64) -> u64 {
        let known = self.acknowledged.get(&id).filter(|(of_term, _)| *of_term == term);
        known.map_or(0, |(_, end)| *end)
    }

    pub(crate) fn record_revert(&mut self, id: u64) {
        self.reverted.insert(id);
    }

    /// Returns the members that have shown a revert since the last call.
    pub(crate) fn take_reverted(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.reverted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second in which member 2 first counts as stalled. `ends` gives the ends of the leader's and the member's logs.
    fn first_stall(patience_secs: u64, ends: impl Fn(u64) -> (u64, u64)) -> Option<u64> {
        let mut followers = Followers::default();
        (0..60).find(|second| {
            let ((log_end, end), now) = (ends(*second), BootTime::new(Duration::from_secs(*second)));
            let patience = Duration::from_secs(patience_secs);
            followers.observe((1, log_end), [(2, end)].into_iter(), patience, now);
            followers.stalled_for(2).is_some()
        })
    }

    #[test]
    fn a_member_is_stalled_only_if_it_lacks_entries_and_takes_none() {
        assert_eq!(first_stall(0, |_| (5, 5)), None);
        assert_eq!(first_stall(0, |second| (1_000_000, second)), None);
        assert_eq!(first_stall(0, |second| (second, second.min(10))), Some(14));
        assert_eq!(first_stall(5, |second| (second, second.min(10))), Some(19));
    }

    #[test]
    fn an_acknowledgement_counts_only_in_its_term() {
        let mut followers = Followers::default();
        followers.record_acknowledgement(1, 2, 7);
        followers.record_acknowledgement(1, 2, 5);
        assert_eq!(followers.acknowledged_end(1, 2), 7);
        assert_eq!(followers.acknowledged_end(3, 2), 0);
    }
}

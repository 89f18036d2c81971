//! Decides which wall clocks are right: those on which the most hosts agree.

use crate::WallTime;
use crate::limits::CLOCK_DIFFERENCE_MAX;
use std::collections::BTreeSet;

/// The result of a vote among the clocks of several programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockVote {
    /// The index of the clock that has won.
    pub winner: usize,
    /// The time of that clock.
    pub time: WallTime,
    /// Whether more than half of the hosts agree with it.
    pub has_majority: bool,
}

impl ClockVote {
    /// Each clock comes with the name of its host. If the hosts tie, the number of programs decides, and then the earlier clock wins.
    #[must_use]
    pub fn among(clocks: &[(&str, WallTime)]) -> Option<ClockVote> {
        let support = |index: &usize| {
            let agreeing = clocks.iter().filter(|(_, time)| agree(*time, clocks[*index].1));
            let hosts = BTreeSet::from_iter(agreeing.clone().map(|(host, _)| host));
            (hosts.len(), agreeing.count())
        };
        let winner = (0..clocks.len()).rev().max_by_key(support)?;
        let hosts = BTreeSet::from_iter(clocks.iter().map(|(host, _)| host)).len();
        Some(ClockVote {
            winner,
            time: clocks[winner].1,
            has_majority: 2 * support(&winner).0 > hosts,
        })
    }

    /// Whether a clock that shows `time` is close enough to the winner.
    #[must_use]
    pub fn accepts(&self, time: WallTime) -> bool {
        agree(self.time, time)
    }

    /// Whether a server whose clock shows `time` would expire keys early.
    #[must_use]
    pub fn is_far_ahead(&self, time: WallTime) -> bool {
        time > self.time && !self.accepts(time)
    }
}

fn agree(a: WallTime, b: WallTime) -> bool {
    a.since(b).max(b.since(a)) <= CLOCK_DIFFERENCE_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    fn winner(clocks: &[(&str, u64)]) -> (usize, bool) {
        let clocks = Vec::from_iter(
            clocks
                .iter()
                .map(|(host, hour)| (*host, WallTime::from_ms(hour * 3_600_000))),
        );
        let vote = ClockVote::among(&clocks).unwrap();
        (vote.winner, vote.has_majority)
    }

    #[test]
    fn hosts_decide_before_programs_and_programs_before_the_order() {
        assert_eq!(
            winner(&[("a", 9), ("a", 9), ("a", 9), ("b", 1), ("c", 1)]),
            (3, true)
        );
        assert_eq!(winner(&[("a", 9), ("b", 1), ("b", 1)]), (1, false));
        assert_eq!(winner(&[("a", 9), ("b", 1)]), (0, false));
        assert_eq!(ClockVote::among(&[]), None);
    }
}

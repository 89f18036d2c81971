//! Decides when a copy of a journal stands for election after it has lost contact with the leader. This module is pure.
//!
//! A failed node leaves many journals without a leader at once, and every vote costs two syncs. If all those elections repeated at a fixed
//! interval, they could keep the disk so busy that none finishes. So the followers make their first attempts in a fixed order (their
//! *rank*), and later attempts spread out at random.

use redoubt_types::BootTime;
use redoubt_types::limits::{ELECTION_TIMEOUT_MAX, HEARTBEAT_INTERVAL};
use std::time::Duration;

/// The follower of rank 0 stands for election after it has not heard from a leader for this long. By then, the other followers are willing
/// to grant pre-votes.
pub(super) const LEADER_SILENCE_MAX: Duration = ELECTION_TIMEOUT_MAX.saturating_add(HEARTBEAT_INTERVAL);
/// Each follower waits this much longer than the follower ranked before it. The step exceeds the heartbeat interval, so two followers
/// rarely split the vote.
const RANK_STEP: Duration = Duration::from_millis(400);
/// How much each failed attempt widens the range of the next wait.
const SPREAD_STEP: Duration = Duration::from_millis(750);
const SPREAD_MAX: Duration = Duration::from_secs(3);

/// With leader placement, one lost zone costs an election and then a lease. So such a follower makes one earlier attempt, as soon as the
/// other followers are willing to grant pre-votes.
pub(crate) const EARLY_SILENCE_MAX: Duration = ELECTION_TIMEOUT_MAX.saturating_add(Duration::from_millis(50));
/// The early attempts have exact timers, so this step need only exceed a pre-vote and the candidate's sync.
const EARLY_RANK_STEP: Duration = Duration::from_millis(200);

/// The state of a follower's early attempt.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum EarlyAttempt {
    At(BootTime),
    Now,
    /// The attempt would collide with the next follower's. The process may also have been paused, and have heartbeats to read.
    Missed,
}

impl EarlyAttempt {
    pub(super) fn of(last_leader_contact: BootTime, rank: u32, now: BootTime) -> Self {
        let due = last_leader_contact.plus(EARLY_SILENCE_MAX + EARLY_RANK_STEP * rank);
        match () {
            () if now < due => EarlyAttempt::At(due),
            () if now.since(due) < EARLY_RANK_STEP / 2 => EarlyAttempt::Now,
            () => EarlyAttempt::Missed,
        }
    }
}

/// The timer of one period without a leader.
#[derive(Debug)]
pub(super) struct ElectionTimer {
    due: BootTime,
    term: u64,
    attempts: u32,
}

impl ElectionTimer {
    /// Returns the timer of a copy that last heard from a leader at `last_leader_contact`. `rank` is the number of followers that stand for
    /// election before this copy.
    pub(super) fn new(last_leader_contact: BootTime, rank: u32, term: u64) -> Self {
        ElectionTimer {
            due: last_leader_contact.plus(LEADER_SILENCE_MAX + RANK_STEP * rank),
            term,
            attempts: 0,
        }
    }

    /// Whether to stand for election now. If `term` has changed, another election is under way. The timer then restarts, so that the other
    /// election has time to finish.
    pub(super) fn is_due(&mut self, term: u64, now: BootTime, random: impl FnOnce() -> u64) -> bool {
        let is_under_way = std::mem::replace(&mut self.term, term) != term;
        if !is_under_way && now < self.due {
            return false;
        }
        self.attempts = self.attempts.saturating_add(1);
        let spread_ms = SPREAD_STEP
            .saturating_mul(self.attempts)
            .min(SPREAD_MAX)
            .as_millis() as u64;
        self.due = now.plus(ELECTION_TIMEOUT_MAX + Duration::from_millis(random() % spread_ms));
        !is_under_way
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the times, in milliseconds, at which a copy stands for election. The random wait is always the longest possible, and another
    /// copy starts an election at `other_at`.
    fn attempts(rank: u32, other_at: u64) -> Vec<u64> {
        let mut timer = ElectionTimer::new(BootTime::default(), rank, 0);
        let at = |ms| BootTime::new(Duration::from_millis(ms));
        (0..16_000)
            .step_by(50)
            .filter(|ms| timer.is_due((*ms >= other_at).into(), at(*ms), || 8999))
            .collect()
    }

    #[test]
    fn early_attempts_go_by_rank_and_never_overlap() {
        let at = |ms| BootTime::new(Duration::from_millis(ms));
        let attempt = |rank, ms| EarlyAttempt::of(at(0), rank, at(ms));
        assert_eq!(attempt(0, 849), EarlyAttempt::At(at(850)));
        assert_eq!(attempt(0, 850), EarlyAttempt::Now);
        assert_eq!(attempt(0, 950), EarlyAttempt::Missed);
        assert_eq!(attempt(1, 950), EarlyAttempt::At(at(1050)));
    }

    #[test]
    fn attempts_go_by_rank_then_spread_out_and_yield_to_another_candidate() {
        assert_eq!(attempts(0, u64::MAX), [1050, 2600, 4900, 7950, 11_750, 15_550]);
        assert_eq!(attempts(1, u64::MAX)[0], 1450);
        assert_eq!(attempts(1, 1200)[0], 2750);
    }
}

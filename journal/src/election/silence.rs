//! Decides when a leader that can't commit stops its heartbeats. This module is pure.
//!
//! A follower that hears a leader grants no vote. Take five nodes, of which one is down:
//!
//! ```text
//! leader ── b ── c      The leader has no quorum. b, c and d could elect a leader, but b still hears this one.
//!           └─ d ┘
//! ```
//!
//! The same happens if the leader's links pass heartbeats, but drop the large packets of its entries. The leader can't hand over in either
//! case, because no follower has its whole log and a quorum. So it falls silent for the time of an election, and then tries again.

use crate::raft::restraint::PATIENCE_MAX;
use crate::raft::types::has_joint_majority;
use redoubt_types::BootTime;
use redoubt_types::limits::ELECTION_TIMEOUT_MAX;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a leader tries to get a working majority, before each silence.
const TRIES_FOR: Duration = Duration::from_secs(1);
/// The time in which open streams run dry, and each follower stands for election once.
const SILENT_FOR: Duration = Duration::from_millis(3500);
/// A follower's answers may pause for this long while a dropped packet blocks the connection that named journals share.
const ANSWERS_PAUSE_MAX: Duration = Duration::from_millis(2500);

/// The leader's knowledge of one voter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Voter {
    /// The time since the voter's last answer.
    pub(super) silence: Duration,
    pub(super) is_stalled: bool,
    pub(super) has_bad_disk: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Silence {
    #[default]
    Unneeded,
    /// Some follower has heard this leader since that time, and no majority has worked.
    TriesSince(BootTime),
    /// The same after a silence. A follower with slow syncs may have waited for this leader all that time, so the next one is longer.
    TriesAgainSince(BootTime),
    Until(BootTime),
}

impl Silence {
    /// Returns whether the leader `me` must be silent now. `patience` lengthens each time.
    pub(super) fn update(
        &mut self,
        (me, configs): (u64, &[BTreeSet<u64>]),
        voter: impl Fn(u64) -> Voter,
        patience: Duration,
        now: BootTime,
    ) -> bool {
        let has_answered = |id, within| voter(id).silence < within + patience;
        let works = |id| !voter(id).is_stalled && (id == me || has_answered(id, ELECTION_TIMEOUT_MAX));
        let is_heard = |within| {
            configs
                .iter()
                .flatten()
                .any(|id| *id != me && has_answered(*id, within))
        };
        // A voter whose own disk stalls it would stall any leader. A voter that this leader does not hear may be well.
        let may_work = |id| id != me && !(voter(id).is_stalled && voter(id).has_bad_disk);
        let has_tried = |since| now.since(since) >= TRIES_FOR + patience && is_heard(ELECTION_TIMEOUT_MAX);
        *self = match *self {
            _ if has_joint_majority(configs, works) => Silence::Unneeded,
            Silence::Until(end) if now < end => Silence::Until(end),
            // No follower has been asked meanwhile.
            Silence::Until(_) => Silence::TriesAgainSince(now),
            Silence::TriesAgainSince(at) if now.since(at) < TRIES_FOR => Silence::TriesAgainSince(at),
            _ if !is_heard(ANSWERS_PAUSE_MAX) || !has_joint_majority(configs, may_work) => Silence::Unneeded,
            Silence::TriesSince(at) if has_tried(at) => Silence::Until(now.plus(SILENT_FOR + patience)),
            Silence::TriesAgainSince(at) if has_tried(at) => {
                Silence::Until(now.plus(SILENT_FOR + PATIENCE_MAX))
            }
            Silence::Unneeded => Silence::TriesSince(now),
            trying => trying,
        };
        matches!(self, Silence::Until(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WELL: Voter = Voter {
        silence: Duration::ZERO,
        is_stalled: false,
        has_bad_disk: false,
    };
    const GONE: Voter = Voter {
        silence: Duration::from_secs(60),
        ..WELL
    };
    const STALLED: Voter = Voter {
        is_stalled: true,
        ..WELL
    };
    const HUNG: Voter = Voter {
        has_bad_disk: true,
        ..STALLED
    };

    /// Returns the half seconds in which the leader of these followers is silent.
    fn silent_ticks(followers: &[Voter]) -> Vec<u64> {
        let voters = [&[WELL], followers].concat();
        let (configs, mut silence) = ([BTreeSet::from_iter(0..voters.len() as u64)], Silence::default());
        let is_silent = |tick: &u64| {
            let now = BootTime::new(Duration::from_millis(500 * tick));
            silence.update((0, &configs), |id| voters[id as usize], Duration::ZERO, now)
        };
        (0..35).filter(is_silent).collect()
    }

    #[test]
    fn a_leader_that_is_heard_but_cannot_commit_is_silent_and_then_for_longer() {
        for followers in [
            &[WELL, GONE, GONE, GONE][..],
            &[STALLED, STALLED],
            &[WELL, HUNG, GONE, GONE],
        ] {
            assert_eq!(
                silent_ticks(followers),
                Vec::from_iter((2..9).chain(11..34)),
                "{followers:?}"
            );
        }
    }

    #[test]
    fn a_leader_goes_on_if_it_can_commit_or_if_no_other_node_could() {
        for followers in [
            &[WELL, STALLED][..],
            &[GONE, GONE],
            &[HUNG, HUNG],
            &[HUNG, GONE],
            &[STALLED],
        ] {
            assert_eq!(silent_ticks(followers), [0; 0], "{followers:?}");
        }
    }
}

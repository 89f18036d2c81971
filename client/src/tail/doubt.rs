//! Detects a node that is alive but cut off from the quorum.
//!
//! A follower that has lost its leader keeps sending marks, the messages that say "there are no more bytes for now". Only the other nodes
//! know that more has been committed. A reader that makes no progress for a while therefore asks a quorum for the journal's end. If the
//! reader's node does not catch up with that end, the reader switches to another node.
//!
//! This module is pure: it knows no stream or clock.

use redoubt_types::limits::{TAIL_DOUBT_AFTER, TAIL_SILENCE_MAX};
use redoubt_types::{BootTime, Offset};

/// The action for a tail that may be stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Doubted {
    /// Do nothing.
    Nothing,
    /// Ask a quorum where the tail is.
    Ask,
    /// The node is cut off: a quorum has confirmed this tail, and the node has sent nothing new since.
    CutOff(Offset),
}

/// Tracks how long a tail has made no progress.
#[derive(Debug)]
pub(super) struct Doubt {
    /// The reader's last known position.
    at: Offset,
    since: BootTime,
    /// A confirmed tail beyond `at`, and when it was received.
    owed: Option<(Offset, BootTime)>,
}

impl Doubt {
    pub(super) fn new(at: Offset, now: BootTime) -> Self {
        Doubt {
            at,
            since: now,
            owed: None,
        }
    }

    /// Returns the action for a tail that is now at `position`.
    pub(super) fn check(&mut self, position: Offset, now: BootTime) -> Doubted {
        if position != self.at {
            *self = Doubt::new(position, now);
        }
        match self.owed {
            Some((tail, told)) if now.since(told) > TAIL_SILENCE_MAX => Doubted::CutOff(tail),
            None if now.since(self.since) > TAIL_DOUBT_AFTER => {
                self.since = now;
                Doubted::Ask
            }
            _ => Doubted::Nothing,
        }
    }

    /// Records that a quorum has confirmed `tail`.
    pub(super) fn told(&mut self, tail: Offset, now: BootTime) {
        if tail > self.at {
            self.owed = Some((tail, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn at(ms: u64) -> BootTime {
        BootTime::new(Duration::from_millis(ms))
    }

    #[test]
    fn a_tail_that_stands_still_behind_the_quorum_is_cut_off() {
        let ten = Offset::new(10);
        let mut doubt = Doubt::new(ten, at(0));
        assert_eq!(doubt.check(ten, at(4_000)), Doubted::Nothing);
        assert_eq!(doubt.check(ten, at(5_001)), Doubted::Ask);
        assert_eq!(
            doubt.check(ten, at(5_002)),
            Doubted::Nothing,
            "asked once per so often"
        );
        doubt.told(Offset::new(20), at(5_100));
        assert_eq!(
            doubt.check(ten, at(8_000)),
            Doubted::Nothing,
            "it may be on its way"
        );
        assert_eq!(doubt.check(ten, at(8_101)), Doubted::CutOff(Offset::new(20)));
    }

    #[test]
    fn a_tail_that_moves_or_is_level_is_left_alone() {
        let ten = Offset::new(10);
        let mut doubt = Doubt::new(ten, at(0));
        doubt.told(ten, at(100));
        assert_eq!(doubt.check(ten, at(4_000)), Doubted::Nothing);
        doubt.told(Offset::new(20), at(4_000));
        assert_eq!(doubt.check(Offset::new(11), at(9_000)), Doubted::Nothing);
        assert_eq!(doubt.check(Offset::new(11), at(13_000)), Doubted::Nothing);
        assert_eq!(doubt.check(Offset::new(11), at(14_001)), Doubted::Ask);
    }
}

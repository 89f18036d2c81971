//! Detects a node that is alive but cut off from the quorum.
//!
//! A follower that has lost its leader keeps sending marks, the messages that say "there are no more bytes for now". Only the other nodes
//! know that more has been committed. So if a reader makes no progress for a while, it asks a quorum for the journal's end. If the reader's
//! node does not catch up with that end, the reader switches to another node.
//!
//! This module is pure: it does no I/O and reads no clock.

use redoubt_types::limits::{TAIL_SILENCE_MAX, TAIL_STALL_CHECK_AFTER};
use redoubt_types::{BootTime, Offset};

/// The action for a reader that may be stalled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StallAction {
    /// Do nothing.
    Nothing,
    /// Ask a quorum for the journal's tail, which is the offset at which the journal ends.
    AskQuorum,
    /// The node is cut off. A quorum has confirmed that the journal reaches this offset, but the node has sent nothing new since then.
    CutOff(Offset),
}

/// How far a reader or a journal has come. A takeover adds a replid, and may add no byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Progress {
    pub(super) offset: Offset,
    pub(super) replids: usize,
}

/// Tracks how long a reader has made no progress.
#[derive(Debug)]
pub(super) struct StallCheck {
    /// The reader's last known position.
    at: Progress,
    since: BootTime,
    /// The journal's tail as a quorum confirmed it, and the time at which the confirmation arrived. It is set only if that tail is beyond
    /// `at`.
    confirmed_tail: Option<(Offset, BootTime)>,
}

impl StallCheck {
    pub(super) fn new(at: Progress, now: BootTime) -> Self {
        StallCheck {
            at,
            since: now,
            confirmed_tail: None,
        }
    }

    /// Returns the action for a reader that is now at `position`.
    pub(super) fn check(&mut self, position: Progress, now: BootTime) -> StallAction {
        if position != self.at {
            *self = StallCheck::new(position, now);
        }
        match self.confirmed_tail {
            Some((tail, confirmed_at)) if now.since(confirmed_at) > TAIL_SILENCE_MAX => {
                StallAction::CutOff(tail)
            }
            None if now.since(self.since) > TAIL_STALL_CHECK_AFTER => {
                self.since = now;
                StallAction::AskQuorum
            }
            _ => StallAction::Nothing,
        }
    }

    /// Records that a quorum has confirmed `tail`.
    pub(super) fn record_confirmed_tail(&mut self, tail: Progress, now: BootTime) {
        if tail > self.at {
            self.confirmed_tail = Some((tail.offset, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use StallAction::{AskQuorum, CutOff, Nothing};
    use std::time::Duration;

    fn at(ms: u64) -> BootTime {
        BootTime::new(Duration::from_millis(ms))
    }

    #[test]
    fn a_tail_that_stands_still_behind_the_quorum_is_cut_off() {
        let ten = progress(10, 1);
        let mut stall = StallCheck::new(ten, at(0));
        assert_eq!(stall.check(ten, at(4_000)), Nothing);
        assert_eq!(stall.check(ten, at(5_001)), AskQuorum);
        assert_eq!(stall.check(ten, at(5_002)), Nothing, "asked once per so often");
        stall.record_confirmed_tail(progress(20, 1), at(5_100));
        assert_eq!(stall.check(ten, at(8_000)), Nothing, "it may be on its way");
        assert_eq!(stall.check(ten, at(8_101)), CutOff(Offset::new(20)));
    }

    fn progress(offset: u64, replids: usize) -> Progress {
        let offset = Offset::new(offset);
        Progress { offset, replids }
    }

    #[test]
    fn a_tail_that_lacks_only_a_replid_is_cut_off() {
        let mut stall = StallCheck::new(progress(10, 1), at(0));
        stall.record_confirmed_tail(progress(10, 2), at(5_100));
        assert_eq!(stall.check(progress(10, 1), at(8_101)), CutOff(Offset::new(10)));
        assert_eq!(stall.check(progress(10, 2), at(8_102)), Nothing);
    }

    #[test]
    fn a_moving_or_up_to_date_tail_keeps_its_node() {
        let ten = progress(10, 1);
        let mut stall = StallCheck::new(ten, at(0));
        stall.record_confirmed_tail(ten, at(100));
        assert_eq!(stall.check(ten, at(4_000)), Nothing);
        stall.record_confirmed_tail(progress(20, 1), at(4_000));
        assert_eq!(stall.check(progress(11, 1), at(9_000)), Nothing);
        assert_eq!(stall.check(progress(11, 1), at(13_000)), Nothing);
        assert_eq!(stall.check(progress(11, 1), at(14_001)), AskQuorum);
    }
}

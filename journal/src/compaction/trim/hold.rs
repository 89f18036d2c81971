//! Stops trims while a replay warns that the journal's base does not load. Servers then need an earlier base, and the whole stream after
//! it (H19). This module is pure.
//!
//! Only the replays' reports carry that fact. So the hold outlasts a restart of a replay, and a node that starts waits for the first
//! reports. Neither margin applies while space is short.

use redoubt_types::BootTime;
use std::time::Duration;

/// A replay repeats its warning several times within this time.
const REPORTS_WITHIN: Duration = Duration::from_secs(5);
/// No margin exceeds this part of the retention's age.
const AGE_DIVISOR: u32 = 16;

pub(crate) struct TrimHold {
    /// When the node started, if it already held a base.
    restarted_at: Option<BootTime>,
    warned_at: Option<BootTime>,
}

impl TrimHold {
    pub(crate) const fn new(restarted_at: Option<BootTime>) -> Self {
        let warned_at = None;
        TrimHold {
            restarted_at,
            warned_at,
        }
    }

    pub(crate) const fn hear_warning(&mut self, now: BootTime) {
        self.warned_at = Some(now);
    }

    /// Whether a node with the retention's `age` must keep all its history.
    pub(super) fn is_on(&self, now: BootTime, age: Duration, is_short: bool) -> bool {
        let margin = if is_short {
            Duration::ZERO
        } else {
            age / AGE_DIVISOR
        };
        let is_within = |at: Option<BootTime>, time| at.is_some_and(|at| now.since(at) < time);
        is_within(self.warned_at, margin.max(2 * REPORTS_WITHIN))
            || is_within(self.restarted_at, margin.min(REPORTS_WITHIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn h19_a_warning_stops_trims_even_without_space_and_outlasts_a_restart_of_its_replay() {
        let at = |seconds| BootTime::new(Duration::from_secs(seconds));
        let is_on = |hold: &TrimHold, now, is_short| hold.is_on(at(now), Duration::from_secs(1600), is_short);
        assert!(!is_on(&TrimHold::new(None), 0, false));
        let mut hold = TrimHold::new(Some(at(0)));
        assert_eq!([4, 5].map(|now| is_on(&hold, now, false)), [true, false]);
        assert!(!is_on(&hold, 0, true));
        hold.hear_warning(at(100));
        assert_eq!([109, 110].map(|now| is_on(&hold, now, true)), [true, false]);
        assert_eq!([199, 200].map(|now| is_on(&hold, now, false)), [true, false]);
    }
}

//! Decides which lines the log leaves out, so that no lasting fault floods it. This module is pure.
//!
//! A loop that fails repeats one line, or changes a number in it. So there are two limits: a low one for equal lines, and a higher one for
//! all lines of one statement in the code. Each allows a burst first. A line that is left out counts towards neither, so a flood of equal
//! lines hides no other line.

use redoubt_types::limits::JOURNALS_MAX;
use std::collections::BTreeMap;
use std::time::Duration;

/// The limit for equal lines. A failing loop may log several lines in each attempt, and together they stay near one a second.
pub(super) const EQUAL_LINES: Limit = Limit {
    burst: 10,
    every: Duration::from_secs(5),
};
/// The limit for the lines of one statement. A node may log one event for each of its journals at once.
const ALL_LINES: Limit = Limit {
    burst: JOURNALS_MAX as u32,
    every: Duration::from_secs(1),
};

/// Allows `burst` lines at once, and gains one further line in each `every`.
pub(super) struct Limit {
    pub(super) burst: u32,
    pub(super) every: Duration,
}

impl Limit {
    /// `rested_at` is the time from which a whole burst is allowed. Returns that time after one more line, if the limit allows the line.
    fn spend(&self, rested_at: Duration, now: Duration) -> Option<Duration> {
        Some(rested_at.max(now) + self.every).filter(|at| *at <= now + self.every * self.burst)
    }
}

/// The recent lines of one statement. All times count from the log's start.
#[derive(Default)]
pub(super) struct Pace {
    rested_at: Duration,
    /// The same time for each recent line, by its hash.
    lines: BTreeMap<u64, Duration>,
    left_out: u64,
}

impl Pace {
    /// Returns `None` if the line with this `hash` is left out. Otherwise returns how many lines were left out before it.
    pub(super) fn admit(&mut self, hash: u64, now: Duration) -> Option<u64> {
        let equal = EQUAL_LINES.spend(self.lines.get(&hash).copied().unwrap_or_default(), now);
        let Some((equal, all)) = equal.zip(ALL_LINES.spend(self.rested_at, now)) else {
            self.left_out += 1;
            return None;
        };
        self.lines.retain(|_, rested_at| *rested_at > now);
        self.lines.insert(hash, equal);
        self.rested_at = all;
        Some(std::mem::take(&mut self.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Offers 20 lines in each of these seconds, and returns the number that pass.
    fn flood(pace: &mut Pace, seconds: std::ops::Range<u64>, hash: impl Fn(u64) -> u64) -> usize {
        let ticks = 20 * seconds.start..20 * seconds.end;
        ticks
            .filter_map(|tick| pace.admit(hash(tick), Duration::from_millis(50 * tick)))
            .count()
    }

    #[test]
    fn a_flood_of_equal_lines_is_thinned_and_counted_and_hides_no_other_line() {
        let (mut pace, end) = (Pace::default(), Duration::from_secs(600));
        assert_eq!(flood(&mut pace, 0..600, |_| 0), 10 + 119);
        assert_eq!(pace.admit(1, end), Some(99));
        assert!((2..900).all(|hash| pace.admit(hash, end) == Some(0)));
    }

    #[test]
    fn a_flood_of_changing_lines_ends_at_one_line_a_second() {
        let mut pace = Pace::default();
        flood(&mut pace, 0..60, |tick| tick);
        assert_eq!(flood(&mut pace, 60..160, |tick| tick), 100);
        assert!(pace.lines.len() <= 5);
    }
}

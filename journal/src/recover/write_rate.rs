//! Measures how fast a journal grew during the last minute of a log that survived a failure. During a recovery, this rate is the only way
//! to estimate how many later writes were lost. This module does no I/O.

use crate::admission::Position;
use redoubt_types::WallTime;
use std::collections::VecDeque;

/// The length of the measured period.
const SECONDS: u64 = 60;

/// The writes of a journal's last minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteRate {
    /// Bytes of the stream.
    pub bytes: u64,
    /// Transactions.
    pub groups: u64,
    /// The seconds from the first write to the last, at most 60. It is 0 if nothing was written.
    pub seconds: u64,
}

/// The journal's position at the start of each recent second.
#[derive(Debug, Default)]
pub(super) struct RecentPositions(VecDeque<(u64, Position)>);

impl RecentPositions {
    /// Records an append. `captured` is the writer's wall clock when it captured the writes, and `before` is the journal's position before
    /// the append.
    pub(super) fn record_append(&mut self, captured: WallTime, before: Position) {
        let second = captured.ms() / 1000;
        // A new writer's clock may be behind the previous writer's clock. If an append seems older than the previous append, count it in
        // the newest second.
        if self.0.back().is_none_or(|(last, _)| second > *last) {
            self.0.push_back((second, before));
        }
        let newest = self.0.back().map_or(second, |(last, _)| *last);
        while self.0.front().is_some_and(|(first, _)| first + SECONDS <= newest) {
            self.0.pop_front();
        }
    }

    /// Returns the write rate up to `end`.
    pub(super) fn write_rate(&self, end: Position) -> WriteRate {
        let (Some((first, from)), Some((last, _))) = (self.0.front(), self.0.back()) else {
            return WriteRate::default();
        };
        WriteRate {
            bytes: end.tail.since(from.tail).unwrap_or_default(),
            groups: end.groups.saturating_sub(from.groups),
            seconds: last - first + 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::Offset;

    fn at(n: u64) -> Position {
        Position {
            tail: Offset::new(n * 100),
            groups: n,
            ..Position::default()
        }
    }

    #[test]
    fn only_the_last_minute_counts_even_if_a_clock_lags() {
        let mut recent = RecentPositions::default();
        assert_eq!(recent.write_rate(at(7)), WriteRate::default());
        // One transaction every half second for five minutes.
        for n in 0..600 {
            recent.record_append(WallTime::from_ms(n * 500), at(n));
        }
        let minute = WriteRate {
            bytes: 12_000,
            groups: 120,
            seconds: 60,
        };
        assert_eq!(recent.write_rate(at(600)), minute);
        recent.record_append(WallTime::from_ms(1000), at(600));
        assert_eq!(recent.write_rate(at(600)), minute);
        // A long silence, then one more transaction.
        recent.record_append(WallTime::from_ms(9_000_000), at(600));
        let one = WriteRate {
            bytes: 100,
            groups: 1,
            seconds: 1,
        };
        assert_eq!(recent.write_rate(at(601)), one);
    }
}

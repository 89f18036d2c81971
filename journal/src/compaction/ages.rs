//! Finds the age of a base without trusting any one wall clock. This module is pure.
//!
//! The node notes when its stream reaches each offset, by the boot-time clock. Those notes bound the age of a base from both sides. The wall
//! clocks give the age only within these bounds. They matter most for a base that is older than the node's process. The earliest of three
//! readings counts then: the node's clock now, the node's clock at its start, and the writer's clock.

use redoubt_types::{Base, BootTime, Offset, WallTime};
use std::collections::VecDeque;
use std::time::Duration;

/// The node keeps this many notes for each period of the retention.
const NOTES_PER_RETENTION: u32 = 256;
/// A node that starts may receive old bytes for this long. So its first notes don't prove that later bytes are new.
const CATCH_UP: Duration = Duration::from_secs(60);

/// A wall clock's reading, and the moment at which the node first saw it.
type Reading = (WallTime, BootTime);

#[derive(Debug, Default)]
pub(crate) struct Ages {
    /// The stream's tail at several moments, oldest first.
    notes: VecDeque<(BootTime, Offset)>,
    start: Option<Reading>,
    writer: Reading,
    latest: Reading,
}

impl Ages {
    /// Records the node's clocks, the latest time of the writer's clock, and the stream's tail.
    pub(crate) fn record(
        &mut self,
        (wall, now): Reading,
        writer: WallTime,
        tail: Offset,
        retention: Duration,
    ) {
        self.start.get_or_insert((wall, now));
        self.latest = (wall, now);
        if self.writer.0 != writer {
            self.writer = (writer, now);
        }
        // A mirror's reset or a rejoin shortens the stream.
        self.notes.retain(|(_, noted)| *noted <= tail);
        if self
            .notes
            .back()
            .is_none_or(|(at, _)| now.since(*at) >= retention / NOTES_PER_RETENTION)
        {
            self.notes.push_back((now, tail));
        }
        while self
            .notes
            .get(1)
            .is_some_and(|(at, _)| now.since(*at) > retention)
        {
            self.notes.pop_front();
        }
    }

    /// Returns how long ago the stream reached the offset `at`. The writer's clock showed `captured` then.
    pub(crate) fn at(&self, at: Offset, captured: WallTime) -> Duration {
        let (now, start) = (self.latest.1, self.start.unwrap_or_default());
        let by_clocks = [self.latest, start, self.writer]
            .map(|(wall, seen)| wall.plus(now.since(seen)))
            .into_iter()
            .min()
            .unwrap_or_default()
            .since(captured);
        let later = self.notes.partition_point(|(_, tail)| *tail < at);
        let least = self
            .notes
            .get(later)
            .map_or(Duration::ZERO, |(noted, _)| now.since(*noted));
        let earlier = later.checked_sub(1).map(|index| self.notes[index].0);
        let most = earlier
            .filter(|noted| noted.since(start.1) >= CATCH_UP)
            .map(|noted| now.since(noted));
        match most.is_some_and(|most| by_clocks > most) {
            true => least,
            false => least.max(by_clocks),
        }
    }

    pub(crate) fn of(&self, base: &Base) -> Duration {
        self.at(base.at(), base.captured)
    }
}

/// Returns the ages that bases have at the time `now_ms`, if all clocks are right.
#[cfg(test)]
pub(super) fn by_clock(now_ms: u64) -> impl Fn(&Base) -> Duration {
    move |base| WallTime::from_ms(now_ms).since(base.captured)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400;
    const YEAR: i64 = 365 * DAY;

    fn wall(seconds: i64) -> WallTime {
        WallTime::from_ms((50 * YEAR + seconds) as u64 * 1000)
    }

    /// The stream grows by a byte each second. The node runs from the second `start` to the end of the second day. From the second `jump` on,
    /// its own clock and the writer's are wrong by these errors. Returns the age in hours of a base that was captured at the second `at`.
    fn age(start: i64, jump: i64, [own, writer]: [i64; 2], at: i64) -> u64 {
        let (mut ages, clock) = (Ages::default(), |second, error| {
            wall(second + error * i64::from(second >= jump))
        });
        // The log's record of the writer's clock never goes back, and neither does a base's time.
        let recorded = |second: i64| clock(second, writer).max(wall(second.min(jump)));
        for second in (start..=2 * DAY).step_by(10) {
            let now = BootTime::new(Duration::from_secs(second as u64));
            let (tail, retention) = (Offset::new(second as u64), Duration::from_secs(DAY as u64));
            ages.record((clock(second, own), now), recorded(second), tail, retention);
        }
        (ages.at(Offset::new(at as u64), recorded(at)).as_secs() + 600) / 3600
    }

    #[test]
    fn a_base_has_its_true_age_whichever_clock_jumps_while_the_node_runs() {
        for errors in [
            [0, 0],
            [YEAR, 0],
            [-YEAR, 0],
            [0, YEAR],
            [0, -YEAR],
            [YEAR, YEAR],
            [-YEAR, -YEAR],
        ] {
            for jump in [DAY, 2 * DAY - 100] {
                assert_eq!(
                    age(0, jump, errors, 2 * DAY - 5 * 3600),
                    5,
                    "{errors:?} from {jump}"
                );
                assert!(age(0, jump, errors, DAY / 2) >= 24, "{errors:?} from {jump}");
            }
        }
    }

    #[test]
    fn a_node_that_starts_with_a_wrong_clock_finds_no_base_too_old() {
        let (start, at) = (2 * DAY - 3600, 2 * DAY - 5 * 3600);
        for (errors, hours) in [([0, 0], 5), ([YEAR, 0], 5), ([0, YEAR], 5), ([-YEAR, 0], 1)] {
            assert_eq!(age(start, start, errors, at), hours, "{errors:?}");
        }
    }
}

//! Estimates the writer's wall clock when the log's record of it is too high. This module is pure.
//!
//! A new writer waits until its clock has passed the last writer's (H10), and the time in the log never goes back. Say that a writer's clock
//! is an hour ahead, and is then corrected. For that hour the log's time stands still, and each takeover would wait for it in vain: the
//! serving cell already shows keys by its own, earlier clock. So the next writer only has to pass that clock.
//!
//! The estimate lives in the leader's memory. A leader without it uses the log's time, which can only lengthen the wait.

use crate::admission::WriterState;
use redoubt_types::{BootTime, Epoch, WallTime};
use std::time::Duration;

/// How long the log's time must stand still, ahead of the serving cell's clock. A late report also seems to be behind, but only briefly.
const STILL_FOR: Duration = Duration::from_secs(1);
/// How long a report may have been on its way.
const REPORT_DELAY_MAX: Duration = Duration::from_secs(2);

/// The serving cell's reports since its clock was first behind the log's time.
#[derive(Clone, Copy)]
struct Behind {
    /// The writer's epoch and the log's time.
    record: (Epoch, WallTime),
    since: BootTime,
    /// The cell's clock in its latest report, and the arrival of that report.
    latest: (WallTime, BootTime),
}

/// The leader's knowledge of the serving cell's clock.
#[derive(Default)]
pub(super) struct WriterClock(Option<Behind>);

impl WriterClock {
    /// Records that `writer` serves clients, and that its clock showed `wall`.
    pub(super) fn record(&mut self, writer: &WriterState, wall: WallTime, now: BootTime) {
        let record = (writer.epoch, writer.renewed_wall);
        let earlier = self.0.filter(|behind| behind.record == record);
        self.0 = (wall < writer.renewed_wall).then(|| Behind {
            record,
            since: earlier.map_or(now, |behind| behind.since),
            latest: (wall, now),
        });
    }

    /// Returns the time that the clock of the writer after `writer` must pass.
    pub(super) fn time_to_pass(&self, writer: &WriterState, now: BootTime) -> WallTime {
        match self.0 {
            Some(Behind {
                record,
                since,
                latest: (wall, at),
            }) if record == (writer.epoch, writer.renewed_wall) && at.since(since) >= STILL_FOR => wall
                .plus(now.since(at) + REPORT_DELAY_MAX)
                .min(writer.renewed_wall),
            _ => writer.renewed_wall,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::HolderId;

    fn writer(epoch: u64, renewed_seconds: u64) -> WriterState {
        WriterState {
            epoch: Epoch::new(epoch).unwrap(),
            holder: HolderId::new(1).unwrap(),
            name: String::new(),
            since: WallTime::default(),
            lease: Duration::from_secs(3),
            released: false,
            renewed_wall: wall(renewed_seconds),
        }
    }

    fn wall(seconds: u64) -> WallTime {
        WallTime::from_ms(seconds * 1000)
    }

    fn at(seconds: u64) -> BootTime {
        BootTime::new(Duration::from_secs(seconds))
    }

    #[test]
    fn a_takeover_waits_only_for_the_clock_of_a_cell_that_has_served() {
        let (mut clock, serving) = (WriterClock::default(), writer(5, 3600));
        clock.record(&serving, wall(100), at(0));
        assert_eq!(
            clock.time_to_pass(&serving, at(0)),
            wall(3600),
            "one report may be late"
        );
        clock.record(&serving, wall(101), at(1));
        assert_eq!(clock.time_to_pass(&serving, at(4)), wall(106));
        assert_eq!(clock.time_to_pass(&serving, at(9000)), wall(3600));
        assert_eq!(
            clock.time_to_pass(&writer(6, 3600), at(4)),
            wall(3600),
            "this writer has not served"
        );
        assert_eq!(
            clock.time_to_pass(&writer(5, 7200), at(4)),
            wall(7200),
            "the clock has jumped"
        );
    }

    #[test]
    fn late_reports_of_a_writer_that_renews_do_not_shorten_the_wait() {
        let mut clock = WriterClock::default();
        for second in 0..5 {
            let serving = writer(5, 100 + second);
            clock.record(&serving, wall(90 + second), at(second));
            assert_eq!(clock.time_to_pass(&serving, at(second)), serving.renewed_wall);
        }
    }
}

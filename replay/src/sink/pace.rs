//! Limits the rate at which effects are applied. This module is pure: the caller passes the time.

use redoubt_types::BootTime;
use std::time::Duration;

/// The number of slices per second. A server should not get a whole second's commands at once.
const SLICES: u32 = 20;

/// A limit of commands per second.
#[derive(Clone, Debug)]
pub(super) struct Pace {
    per_second: Option<u32>,
    /// The time by which the rate allows all commands sent so far.
    due: BootTime,
}

impl Pace {
    /// Creates a limit of `per_second` commands. `None` and 0 mean no limit.
    pub(super) fn new(per_second: Option<u32>, now: BootTime) -> Self {
        Pace {
            per_second: per_second.filter(|n| *n > 0),
            due: now,
        }
    }

    /// Returns the most commands for one batch, which is `max` if there is no limit.
    pub(super) fn batch_max(&self, max: usize) -> usize {
        self.per_second
            .map_or(max, |n| max.min((n / SLICES).max(1) as usize))
    }

    /// Records that `commands` were sent, and returns how long to wait before the next batch.
    pub(super) fn sent(&mut self, commands: usize, now: BootTime) -> Duration {
        let Some(per_second) = self.per_second else {
            return Duration::ZERO;
        };
        // Unused time is not saved up, so no burst follows a pause.
        let since = if self.due.since(now).is_zero() {
            now
        } else {
            self.due
        };
        self.due = since.plus(Duration::from_secs(1).mul_f64(commands as f64 / f64::from(per_second)));
        self.due.since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_has_no_more_commands_than_it_may() {
        let start = BootTime::new(Duration::from_secs(100));
        let mut pace = Pace::new(Some(1000), start);
        assert_eq!(pace.batch_max(1000), 50);
        let mut now = start;
        for _ in 0..20 {
            now = now.plus(pace.sent(50, now));
        }
        assert_eq!(now.since(start), Duration::from_secs(1));
        now = now.plus(Duration::from_secs(10));
        assert_eq!(
            pace.sent(50, now),
            Duration::from_millis(50),
            "a pause earns nothing"
        );
        let mut free = Pace::new(None, start);
        assert_eq!(
            (free.batch_max(1000), free.sent(1_000_000, start)),
            (1000, Duration::ZERO)
        );
    }
}

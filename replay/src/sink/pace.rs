//! Limits the rate at which effects are applied. This module is pure: the caller passes the time.

use redoubt_env::RateLimit;
use redoubt_types::BootTime;
use std::num::NonZeroU64;
use std::time::Duration;

/// The commands of one second are spread over this many batches, so that a server does not get them all at once.
const SLICES: u64 = 20;

/// A limit of commands per second.
#[derive(Clone, Debug)]
pub(super) struct Pace(RateLimit);

impl Pace {
    /// Creates a limit of `per_second` commands. `None` and 0 mean no limit.
    pub(super) fn new(per_second: Option<u32>, now: BootTime) -> Self {
        Pace(RateLimit::new(
            per_second.and_then(|n| NonZeroU64::new(n.into())),
            now,
        ))
    }

    /// Returns the most commands for one batch, which is `max` if there is no limit.
    pub(super) fn batch_max(&self, max: usize) -> usize {
        let slice = self.0.per_second.map(|n| (n.get() / SLICES).max(1));
        slice.map_or(max, |slice| max.min(slice as usize))
    }

    /// Records that `commands` were sent, and returns how long to wait before the next batch.
    pub(super) fn sent(&mut self, commands: usize, now: BootTime) -> Duration {
        self.0.spend(commands as u64, now)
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

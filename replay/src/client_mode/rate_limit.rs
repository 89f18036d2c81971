//! Limits how many of the journal's commands per second the replay sends to a server. This module reads no clock: the caller passes the
//! time.

use redoubt_env::RateLimit;
use redoubt_types::BootTime;
use std::num::NonZeroU64;
use std::time::Duration;

/// The commands of one second are spread over this many batches, so that a server does not get them all at once.
const BATCHES_PER_SECOND: u64 = 20;

/// A limit of commands per second.
#[derive(Clone, Debug)]
pub(crate) struct CommandRate(RateLimit);

impl CommandRate {
    /// Creates a limit of `per_second` commands. `None` and 0 mean no limit.
    pub(crate) fn new(per_second: Option<u32>, now: BootTime) -> Self {
        let per_second = per_second.and_then(|n| NonZeroU64::new(n.into()));
        CommandRate(RateLimit::new(per_second, now))
    }

    /// Returns the maximum number of commands in one batch. The result is at most `max`, and equals `max` if there is no rate limit.
    pub(crate) fn batch_max(&self, max: usize) -> usize {
        let slice = self.0.per_second.map(|n| (n.get() / BATCHES_PER_SECOND).max(1));
        slice.map_or(max, |slice| max.min(slice as usize))
    }

    /// Records that `commands` were sent, and returns how long to wait before the next batch.
    pub(crate) fn record_sent(&mut self, commands: usize, now: BootTime) -> Duration {
        self.0.spend(commands as u64, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_stays_within_the_limit() {
        let start = BootTime::new(Duration::from_secs(100));
        let mut limit = CommandRate::new(Some(1000), start);
        assert_eq!(limit.batch_max(1000), 50);
        let mut now = start;
        for _ in 0..20 {
            now = now.plus(limit.record_sent(50, now));
        }
        assert_eq!(now.since(start), Duration::from_secs(1));
        now = now.plus(Duration::from_secs(10));
        assert_eq!(
            limit.record_sent(50, now),
            Duration::from_millis(50),
            "a pause earns nothing"
        );
        let mut unlimited = CommandRate::new(None, start);
        assert_eq!(
            (unlimited.batch_max(1000), unlimited.record_sent(1_000_000, start)),
            (1000, Duration::ZERO)
        );
    }
}

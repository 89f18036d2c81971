//! Limits the rate of work, such as bytes or commands per second. This module is pure: the caller passes the time and does the waiting.

use redoubt_types::BootTime;
use std::num::NonZeroU64;
use std::time::Duration;

/// A limit of units per second. Use either [`RateLimit::delay_for_total`] or [`RateLimit::spend`] on one limit, not both.
#[derive(Clone, Copy, Debug)]
pub struct RateLimit {
    /// `None` means no limit.
    pub per_second: Option<NonZeroU64>,
    /// The time from which further units are counted.
    start: BootTime,
}

impl RateLimit {
    /// Creates a limit that starts at `start`.
    pub fn new(per_second: Option<NonZeroU64>, start: BootTime) -> Self {
        RateLimit { per_second, start }
    }

    /// Returns how long the caller must wait, after `total` units of work since the start, to stay within the rate. A caller that has
    /// fallen behind the rate may catch up in a burst.
    pub fn delay_for_total(&self, total: u64, now: BootTime) -> Duration {
        self.time_for(total).saturating_sub(now.since(self.start))
    }

    /// Records `units` of work, and returns how long to wait before doing more work. Unused time is not saved up, so no burst follows a
    /// pause.
    pub fn spend(&mut self, units: u64, now: BootTime) -> Duration {
        self.start = self.start.max(now).plus(self.time_for(units));
        self.start.since(now)
    }

    fn time_for(&self, units: u64) -> Duration {
        let seconds = self.per_second.map_or(0.0, |n| units as f64 / n.get() as f64);
        Duration::from_secs_f64(seconds)
    }
}

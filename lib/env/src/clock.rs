//! Reads the boot-time clock and the wall clock.

use crate::planted;
use redoubt_types::{BootTime, WallTime};
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

/// A source of time.
pub(crate) trait Clock: Send + Sync {
    /// Reads the boot-time clock.
    fn now(&self) -> BootTime;
    /// Reads the wall clock.
    fn wall(&self) -> WallTime;
}

/// The machine's clocks.
pub(crate) struct RealClock;

impl Clock for RealClock {
    fn now(&self) -> BootTime {
        let t = clock_gettime(ClockId::Boottime);
        let read = Duration::new(t.tv_sec as u64, t.tv_nsec as u32);
        // A test can subtract time here, to imitate a virtual machine whose clock stopped during a pause.
        BootTime::new(read.saturating_sub(planted::lost_time()))
    }

    fn wall(&self) -> WallTime {
        let t = clock_gettime(ClockId::Realtime);
        WallTime::from_ms(t.tv_sec as u64 * 1000 + t.tv_nsec as u64 / 1_000_000)
    }
}

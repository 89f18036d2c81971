//! Represents readings of the boot-time clock as plain values. Code that must not read a clock takes them as arguments.

use std::time::Duration;

/// A reading of a machine's boot-time clock (`CLOCK_BOOTTIME`). The clock never jumps and keeps running during a suspend, so a suspend
/// can't extend a lease. Readings from two machines or two boots can't be compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootTime(Duration);

impl BootTime {
    /// Returns the reading that the clock shows when the time `since_boot` has passed since boot.
    pub const fn new(since_boot: Duration) -> Self {
        BootTime(since_boot)
    }

    /// Returns the time since boot.
    pub const fn since_boot(self) -> Duration {
        self.0
    }

    /// Returns the reading that is `d` later.
    #[must_use]
    pub const fn plus(self, d: Duration) -> Self {
        BootTime(self.0.saturating_add(d))
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    pub const fn since(self, earlier: BootTime) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

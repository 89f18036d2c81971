//! Keeps the true time, and the clock of each host.

use std::cell::Cell;
use std::time::Duration;

/// The wall time at which a simulation begins: the start of 2026.
const FIRST_WALL_TIME: Duration = Duration::from_secs(1_767_225_600);
const MILLION: u32 = 1_000_000;

thread_local! {
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The clock of the running process, or `None` while no simulated process runs.
    static CURRENT: Cell<Option<HostClock>> = const { Cell::new(None) };
    /// How often a clock was read since the true time last changed.
    static READS: Cell<u64> = const { Cell::new(0) };
}

/// Returns the true time since the simulation began.
pub(crate) fn now() -> Duration {
    NOW.get()
}

pub(super) fn advance_to(time: Duration) {
    // Each reading adds a nanosecond to the host's clock. The true time must pass all these readings, or that clock would run backwards.
    NOW.set(time.max(NOW.get() + Duration::from_nanos(2 * READS.take())));
}

/// Returns how often a clock was read since the true time last changed.
pub(super) fn reads() -> u64 {
    READS.get()
}

/// Forgets the readings since [`reads`] returned `count`.
pub(super) fn forget_reads_after(count: u64) {
    READS.set(count);
}

/// Makes `clock` the clock of the running process, and returns the previous one.
pub(super) fn switch_to(clock: Option<HostClock>) -> Option<HostClock> {
    CURRENT.replace(clock)
}

/// Returns the boot time and the wall time of the running process. Like a real clock, it never gives the same reading twice.
pub(super) fn read() -> Option<(Duration, Duration)> {
    let clock = CURRENT.get()?;
    READS.set(READS.get() + 1);
    let boot_time = clock.boot_time() + Duration::from_nanos(READS.get());
    Some((boot_time, clock.wall_at_boot + boot_time))
}

/// A host's clock.
#[derive(Clone, Copy)]
pub(crate) struct HostClock {
    /// The true time of the clock's last change, and the clock's boot time at that moment.
    changed: (Duration, Duration),
    /// The microseconds that the clock counts in a true second.
    rate: u32,
    wall_at_boot: Duration,
    /// The number of pauses that stop the clock.
    pub(super) stops: u32,
}

impl HostClock {
    /// Returns the clock of a host that has just booted.
    pub(super) fn after_boot(uptime: Duration) -> Self {
        HostClock {
            changed: (now(), uptime),
            rate: MILLION,
            wall_at_boot: FIRST_WALL_TIME + now() - uptime,
            stops: 0,
        }
    }

    fn boot_time(&self) -> Duration {
        let (at, boot_time) = self.changed;
        match self.stops {
            0 if self.rate == MILLION => boot_time + (now() - at),
            0 => boot_time + (now() - at) * self.rate / MILLION,
            _ => boot_time,
        }
    }

    /// Records the current boot time, plus 1 ms, as the start for later readings. Call this before the rate or the number of stops changes.
    pub(super) fn settle(&mut self) {
        self.changed = (now(), self.boot_time() + Duration::from_millis(1));
    }

    /// Returns the true time that passes while this clock advances by `delay`. A `delay` counts as one day at most.
    pub(super) fn true_delay(&self, delay: Duration) -> Duration {
        delay.min(Duration::from_secs(86_400)) * MILLION / self.rate + Duration::from_nanos(1)
    }

    /// Makes the clock gain `ppm` microseconds a second, or lose them if `ppm` is negative.
    pub(crate) fn drift(&mut self, ppm: i32) {
        self.rate = MILLION.saturating_add_signed(ppm);
    }

    /// Sets the wall time forwards or backwards. The boot time does not change.
    pub(crate) fn step_wall_time(&mut self, seconds: i64) {
        let step = Duration::from_secs(seconds.unsigned_abs());
        match seconds < 0 {
            true => self.wall_at_boot -= step,
            false => self.wall_at_boot += step,
        }
    }

    /// Sets the wall time to the true time, as NTP does, if the two differ by more than `tolerance`. Returns whether they did.
    pub(crate) fn correct_wall_time(&mut self, tolerance: Duration) -> bool {
        let right = FIRST_WALL_TIME + now() - self.boot_time();
        let is_wrong = right.abs_diff(self.wall_at_boot) > tolerance;
        if is_wrong {
            self.wall_at_boot = right;
        }
        is_wrong
    }

    /// Sets the boot time and the wall time forwards.
    pub(crate) fn jump(&mut self, by: Duration) {
        self.changed.1 += by;
    }
}

//! Reads the boot-time clock and the wall clock.

use crate::planted;
use crate::simulation::simulator;
use redoubt_types::{BootTime, WallTime};
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;

pub(crate) fn boot_time() -> BootTime {
    if let Some(simulator) = simulator() {
        return simulator.boot_time();
    }
    let t = clock_gettime(ClockId::Boottime);
    let read = Duration::new(t.tv_sec as u64, t.tv_nsec as u32);
    // A test can subtract time here, to imitate a virtual machine whose clock stopped during a pause.
    BootTime::new(read.saturating_sub(planted::lost_time()))
}

pub(crate) fn wall_time() -> WallTime {
    if let Some(simulator) = simulator() {
        return simulator.wall_time();
    }
    let t = clock_gettime(ClockId::Realtime);
    let ms = t.tv_sec as u64 * 1000 + t.tv_nsec as u64 / 1_000_000;
    WallTime::from_ms(ms.saturating_add_signed(planted::wall_error_ms()))
}

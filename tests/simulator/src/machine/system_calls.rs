//! Replaces the C library's `clock_gettime` and `getrandom` in this program.
//!
//! The dependencies of Redoubt don't use [`redoubt_env::Env`]. tokio and h2 read the clock through the standard library. openraft's
//! election timeouts, tokio's choices and every `HashMap` take their seeds from `getrandom`. The linker binds all these calls to the
//! functions below.
#![allow(
    unsafe_code,
    reason = "the functions have the C library's names and take its pointers"
)]

use super::{clock, process};
use rustix::time::{ClockId, clock_gettime as real_time};
use std::time::Duration;

/// # Safety
/// `time` must be valid for a write.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(id: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let is_wall_clock = id == libc::CLOCK_REALTIME;
    let real = |id| Duration::try_from(real_time(id)).unwrap_or_default();
    let reading = match clock::read() {
        Some((_, wall_time)) if is_wall_clock => wall_time,
        Some((boot_time, _)) => boot_time,
        None if is_wall_clock => real(ClockId::Realtime),
        None => real(ClockId::Monotonic),
    };
    let reading = libc::timespec {
        tv_sec: reading.as_secs() as libc::time_t,
        tv_nsec: reading.subsec_nanos().into(),
    };
    // SAFETY: the caller guarantees that the pointer is valid for this write.
    unsafe { time.write(reading) };
    0
}

/// # Safety
/// `buffer` must be valid for writes of `len` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, len: usize, _flags: libc::c_uint) -> isize {
    for at in 0..len {
        // SAFETY: the caller guarantees that the pointer is valid for this write.
        unsafe {
            buffer
                .add(at)
                .write(process::draw("getrandom", |random| random.next() as u8))
        };
    }
    len as isize
}

/// Ends the program at once. The usual exit would drop the simulated processes, in the middle of their work.
pub(crate) fn exit(status: i32) -> ! {
    // Only the usual exit would write the profile for tests/simulator/build-tuned.
    #[cfg(profiling)]
    {
        unsafe extern "C" {
            safe fn __llvm_profile_write_file() -> libc::c_int;
        }
        __llvm_profile_write_file();
    }
    // SAFETY: the call takes no pointer.
    unsafe { libc::_exit(status) }
}

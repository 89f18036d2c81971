//! Proves that bytes of the archive are older than the retention, even if one clock jumps. This module is pure.
//!
//! A writer that has known a base for the whole retention needs no wall clock. Any other writer asks the store's times. Even an idle master
//! adds an object in each upload interval, so those times lie close together. A longer step may be a jump of the store's clock, and counts
//! as no time. An outage looks the same, so it lengthens the history.

use redoubt_types::{Offset, WallTime};
use std::time::Duration;

/// An idle master adds to its stream within this time, unless it is tuned otherwise.
const PING_PAUSE_MAX: Duration = Duration::from_secs(30);

/// Returns the offset before which all bytes were stored at least `keep` ago. `objects` has the name of each object of the stream and the
/// store's time for it, in the stream's order.
pub(super) fn stored_long_ago(
    objects: &[(Offset, WallTime)],
    keep: Duration,
    upload_every: Duration,
) -> Offset {
    let step_max = upload_every.saturating_mul(2).saturating_add(PING_PAUSE_MAX);
    // One of the counted steps may be a small jump.
    let (needed, mut passed) = (keep.saturating_add(step_max).as_millis() as i128, 0);
    let old = objects.windows(2).rfind(|pair| {
        // The objects of a copied archive are out of order, so a step back counts too.
        let step = i128::from(pair[1].1.ms()) - i128::from(pair[0].1.ms());
        passed += step * i128::from(step.unsigned_abs() <= step_max.as_millis());
        passed >= needed
    });
    old.map_or(Offset::ZERO, |pair| pair[1].0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An object of one byte is stored in each of 1,000 minutes, and 600 minutes must be kept.
    fn proven(error_in_minutes: impl Fn(u64) -> i64) -> u64 {
        let time = |minute: u64| {
            WallTime::from_ms((minute + 10_000_000).wrapping_add_signed(error_in_minutes(minute)) * 60_000)
        };
        let objects = Vec::from_iter((0..1000).map(|minute| (Offset::new(minute), time(minute))));
        stored_long_ago(&objects, Duration::from_secs(600 * 60), Duration::from_secs(60)).get()
    }

    #[test]
    fn no_jump_of_the_stores_clock_proves_a_young_byte_old() {
        assert_eq!(proven(|_| 0), 397);
        assert_eq!(
            proven(|minute| 2 * (minute as i64 % 2) - minute as i64),
            0,
            "a copy"
        );
        for error in [-576_000, -2, 1, 2, 576_000] {
            for during in [0..500, 500..1000, 700..703, 999..1000] {
                let proven = proven(|minute| error * i64::from(during.contains(&minute)));
                assert!(
                    (390..=400).contains(&proven),
                    "{proven}, with {error} during {during:?}"
                );
            }
        }
    }
}

//! Remembers the longest duration of the last few seconds. Recording takes no lock, and a short duration costs only a comparison.

use crate::BootTime;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A duration counts during the second in which it ends, and the following ones up to this number.
const SECONDS: u64 = 4;
/// Shorter durations count as zero.
const DURATION_MIN: Duration = Duration::from_millis(10);

/// The longest of the durations that have ended in the last three to four seconds.
#[derive(Debug, Default)]
pub struct RecentPeak {
    /// Each value has a second in its high half, and that second's longest duration in milliseconds in its low half.
    slots: [AtomicU64; SECONDS as usize],
}

fn second_of(time: BootTime) -> u64 {
    time.since(BootTime::default()).as_secs()
}

impl RecentPeak {
    /// Records a `duration` that has ended at `now`.
    pub fn record(&self, duration: Duration, now: BootTime) {
        if duration >= DURATION_MIN {
            let (second, ms) = (
                second_of(now),
                u32::try_from(duration.as_millis()).unwrap_or(u32::MAX),
            );
            self.slots[(second % SECONDS) as usize]
                .fetch_max(second << 32 | u64::from(ms), Ordering::Relaxed);
        }
    }

    /// Returns the longest recent duration, in whole milliseconds.
    pub fn get(&self, now: BootTime) -> Duration {
        let values = self.slots.iter().map(|slot| slot.load(Ordering::Relaxed));
        let recent = values.filter(|value| (value >> 32) + SECONDS > second_of(now));
        Duration::from_millis(recent.map(|value| value & u64::from(u32::MAX)).max().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_duration_hides_no_later_one_once_it_is_old() {
        let (peak, at) = (RecentPeak::default(), |second| {
            BootTime::new(Duration::from_secs(second))
        });
        let record = |ms, second| peak.record(Duration::from_millis(ms), at(second));
        record(500, 10);
        record(20, 10);
        record(200, 13);
        assert_eq!(
            [13, 14, 17].map(|second| peak.get(at(second)).as_millis()),
            [500, 200, 0]
        );
        record(30, 18);
        assert_eq!(peak.get(at(18)).as_millis(), 30);
    }
}

//! Predicts when a disk will be full. This module is pure.
//!
//! A disk fills *steadily* if its usable space fell in each of six equal steps of time. The smallest fall gives the rate, so a single large
//! file predicts nothing. For example, with steps of five minutes:
//!
//! ```text
//! usable GB   90 90 89 40 40 39 39    no prediction
//! usable GB   30 28 27 24 22 21 20    1 GB a step: full in 100 minutes
//! ```
//!
//! Once there is a prediction, it follows the mean rate and may lie twice as far ahead. So a short pause does not end the warning.

use redoubt_types::BootTime;
use std::collections::VecDeque;
use std::time::Duration;

const SAMPLE_EVERY: Duration = Duration::from_secs(30);
const STEPS: usize = 6;
/// Three minutes of samples predict 15 minutes.
const FAST: Scale = Scale {
    samples_per_step: 1,
    horizon: Duration::from_secs(15 * 60),
};
/// Half an hour of samples predicts six hours.
const SLOW: Scale = Scale {
    samples_per_step: 10,
    horizon: Duration::from_secs(6 * 3600),
};

#[derive(Clone, Copy)]
struct Scale {
    samples_per_step: usize,
    horizon: Duration,
}

/// The recent history of a disk's usable space.
#[derive(Default)]
pub(crate) struct DiskTrend {
    /// The usable bytes, newest first.
    samples: VecDeque<(BootTime, u64)>,
    fast: Option<Duration>,
    slow: Option<Duration>,
}

impl DiskTrend {
    /// Records the usable bytes, if a sample is due.
    pub(crate) fn record(&mut self, now: BootTime, usable: u64) {
        if self
            .samples
            .front()
            .is_some_and(|(at, _)| now.since(*at) < SAMPLE_EVERY)
        {
            return;
        }
        self.samples.truncate(STEPS * SLOW.samples_per_step);
        self.samples.push_front((now, usable));
        self.fast = self.predict(FAST, self.fast.is_some());
        self.slow = self.predict(SLOW, self.slow.is_some());
    }

    /// Returns the time until the disk is full, if that is soon.
    pub(crate) fn full_in(&self) -> Option<Duration> {
        self.fast.or(self.slow)
    }

    fn predict(&self, scale: Scale, was_predicted: bool) -> Option<Duration> {
        let sample = |step: usize| self.samples.get(step * scale.samples_per_step).copied();
        let (_, usable) = sample(0)?;
        // Extends the fall between two samples. Without a fall, the quotient is not a valid duration.
        let extrapolate = |older: usize, newer: usize| {
            let ((from, before), (to, after)) = (sample(older)?, sample(newer)?);
            let fall = before.saturating_sub(after) as f64;
            Duration::try_from_secs_f64(to.since(from).as_secs_f64() * usable as f64 / fall).ok()
        };
        if was_predicted {
            return extrapolate(STEPS, 0).filter(|time| *time < 2 * scale.horizon);
        }
        let longest = (0..STEPS).try_fold(Duration::ZERO, |longest, step| {
            Some(longest.max(extrapolate(step + 1, step)?))
        });
        longest.filter(|time| *time < scale.horizon)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the predicted minutes after each second of an hour. `usable` maps the second to the usable space.
    fn predictions(usable: impl Fn(u64) -> u64) -> Vec<Option<u64>> {
        let mut trend = DiskTrend::default();
        let predict = |second| {
            trend.record(BootTime::new(Duration::from_secs(second)), usable(second));
            trend.full_in().map(|time| time.as_secs() / 60)
        };
        (0..=3600).map(predict).collect()
    }

    #[test]
    fn a_steady_fall_predicts_a_full_disk() {
        let fast = predictions(|second| 600_u64.saturating_sub(second));
        assert_eq!((fast[179], fast[180]), (None, Some(7)));
        let slow = predictions(|second| 9000 - second);
        assert_eq!((slow[1799], slow[1800]), (None, Some(120)));
    }

    #[test]
    fn jumps_cycles_and_a_distant_end_predict_nothing() {
        let is_quiet = |usable: fn(u64) -> u64| predictions(usable).iter().all(Option::is_none);
        assert!(is_quiet(|_| 0));
        assert!(is_quiet(|second| 30_000 - second));
        assert!(is_quiet(|second| 4_000_000 - second - second / 1000 * 1_000_000));
        assert!(is_quiet(|second| 200 - second % 150));
    }

    #[test]
    fn a_prediction_outlasts_a_pause_and_ends_when_space_is_freed() {
        let paused = predictions(|second| 9000 - second.min(1800));
        assert!(paused[2400].is_some() && paused[3600].is_none());
        let freed = predictions(|second| 9000 - second % 2000);
        assert!(freed[1999].is_some() && freed[2010].is_none());
    }
}

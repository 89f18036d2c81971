//! Counts measurements in fixed buckets. Recording takes two atomic additions, and no lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const MICROSECONDS_PER_SECOND: f64 = 1e6;
/// The upper bounds for latencies, in microseconds.
const LATENCIES: &[u64] = &[
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 5_000_000,
];
/// The upper bounds for long operations, in microseconds.
const LONG_DURATIONS: &[u64] = &[
    10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000,
    60_000_000,
];
/// The upper bounds for sizes, in bytes.
const SIZES: &[u64] = &[64, 256, 1024, 4096, 16_384, 65_536, 262_144, 1_048_576];

/// The distribution of durations or of sizes. It reports durations in seconds.
#[derive(Debug)]
pub struct Histogram {
    /// The inclusive upper bound of each bucket except the last, which has no bound.
    bounds: &'static [u64],
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
    /// The number of recorded units in one reported unit.
    divisor: f64,
}

impl Histogram {
    /// Creates a histogram with buckets from 0.1 ms to 5 s.
    pub fn of_latencies() -> Self {
        Histogram::new(LATENCIES, MICROSECONDS_PER_SECOND)
    }

    /// Creates a histogram with buckets from 10 ms to a minute.
    pub fn of_long_durations() -> Self {
        Histogram::new(LONG_DURATIONS, MICROSECONDS_PER_SECOND)
    }

    /// Creates a histogram with buckets from 64 bytes to 1 MiB.
    pub fn of_sizes() -> Self {
        Histogram::new(SIZES, 1.0)
    }

    fn new(bounds: &'static [u64], divisor: f64) -> Self {
        Histogram {
            bounds,
            counts: (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect(),
            sum: AtomicU64::new(0),
            divisor,
        }
    }

    /// Adds a measurement to a histogram of durations.
    pub fn record_duration(&self, duration: Duration) {
        self.record(duration.as_micros() as u64);
    }

    /// Adds a measurement to a histogram of sizes.
    pub fn record_size(&self, bytes: usize) {
        self.record(bytes as u64);
    }

    fn record(&self, value: u64) {
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    /// Returns each bucket's upper bound and its own count. The last bound is `f64::MAX`.
    pub fn buckets(&self) -> impl Iterator<Item = (f64, u64)> {
        let bounds = self.bounds.iter().map(|bound| *bound as f64 / self.divisor);
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        bounds.chain([f64::MAX]).zip(counts)
    }

    /// Returns the number of measurements.
    pub fn count(&self) -> u64 {
        self.buckets().map(|(_, count)| count).sum()
    }

    /// Returns the sum of the measurements.
    pub fn sum(&self) -> f64 {
        self.sum.load(Ordering::Relaxed) as f64 / self.divisor
    }
}

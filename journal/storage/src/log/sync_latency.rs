//! Records the durations of syncs, and detects a slow disk from them.

use redoubt_types::{BootTime, Histogram};
use std::sync::Arc;
use std::time::Duration;

/// A sync that takes longer than this is slow. The limit is a hundred times as long as a sync on a healthy disk, and shorter than the
/// election timeout.
const SLOW_SYNC: Duration = Duration::from_millis(500);
/// The disk counts as slow after this long without a fast sync. A single long sync is not enough.
const SLOW_FOR: Duration = Duration::from_secs(3);
/// After this long without a sync, the earlier syncs no longer count.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);

/// The durations of recent syncs. The caller supplies the time.
#[derive(Debug)]
pub(crate) struct SyncTimes {
    /// When the sync in progress began.
    started_at: Option<BootTime>,
    /// When the current series of slow syncs began.
    slow_since: Option<BootTime>,
    /// When the last sync ended.
    ended_at: BootTime,
    /// The durations of all syncs.
    pub(crate) histogram: Arc<Histogram>,
}

impl Default for SyncTimes {
    fn default() -> Self {
        SyncTimes {
            started_at: None,
            slow_since: None,
            ended_at: BootTime::default(),
            histogram: Arc::new(Histogram::of_latencies()),
        }
    }
}

impl SyncTimes {
    /// Notes that a sync begins.
    pub(crate) fn begin(&mut self, now: BootTime) {
        if self.is_idle(now) {
            self.slow_since = None;
        }
        self.started_at = Some(now);
    }

    /// Notes that the sync has ended.
    pub(crate) fn end(&mut self, now: BootTime) {
        let Some(started_at) = self.started_at.take() else {
            return;
        };
        self.ended_at = now;
        self.histogram.record_duration(now.since(started_at));
        if now.since(started_at) < SLOW_SYNC {
            self.slow_since = None;
        } else {
            self.slow_since.get_or_insert(started_at);
        }
    }

    /// Whether the disk is slow. A sync in progress counts with its duration so far.
    pub(crate) fn is_slow(&self, now: BootTime) -> bool {
        let hanging = self
            .started_at
            .filter(|started_at| now.since(*started_at) >= SLOW_SYNC);
        let since = self.slow_since.or(hanging);
        let until = if hanging.is_some() { now } else { self.ended_at };
        !self.is_idle(now) && since.is_some_and(|since| until.since(since) >= SLOW_FOR)
    }

    fn is_idle(&self, now: BootTime) -> bool {
        self.started_at.is_none() && now.since(self.ended_at) >= FORGOTTEN_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime::new(Duration::from_millis(ms))
    }

    fn sync(times: &mut SyncTimes, from: u64, to: u64) {
        times.begin(at(from));
        times.end(at(to));
    }

    #[test]
    fn an_idle_log_forgets_its_slow_syncs() {
        let mut times = SyncTimes::default();
        sync(&mut times, 0, 600);
        assert!(!times.is_slow(at(5000)), "a hiccup, however long ago");
        sync(&mut times, 5000, 6000);
        assert!(times.is_slow(at(7000)) && !times.is_slow(at(16_000)));
        sync(&mut times, 20_000, 20_600);
        assert!(!times.is_slow(at(20_600)));
    }

    #[test]
    fn a_disk_is_slow_once_no_sync_was_fast_for_a_while() {
        let mut times = SyncTimes::default();
        sync(&mut times, 0, 600);
        assert!(!times.is_slow(at(2000)), "a hiccup");
        sync(&mut times, 2000, 2700);
        assert!(!times.is_slow(at(2900)));
        sync(&mut times, 2900, 3500);
        assert!(times.is_slow(at(3500)));
        sync(&mut times, 3600, 3700);
        assert!(!times.is_slow(at(9000)), "one fast sync, and it is sound");
    }

    #[test]
    fn a_sync_that_hangs_is_slow_before_it_ends() {
        let mut times = SyncTimes::default();
        sync(&mut times, 0, 1);
        times.begin(at(10));
        assert!(!times.is_slow(at(3000)));
        assert!(times.is_slow(at(3010)));
    }
}

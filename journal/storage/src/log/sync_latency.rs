//! Records the durations of syncs, and detects a slow disk from them.

use crate::mutex::lock;
use redoubt_env::Env;
use redoubt_types::{BootTime, Histogram, RecentPeak};
use std::sync::{Arc, Mutex};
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
    /// The durations of the last syncs, newest first.
    recent: [Option<Duration>; 3],
    longest: RecentPeak,
    /// The durations of the editlogs' syncs.
    pub(crate) histogram: Arc<Histogram>,
}

impl Default for SyncTimes {
    fn default() -> Self {
        SyncTimes {
            started_at: None,
            slow_since: None,
            ended_at: BootTime::default(),
            recent: [None; 3],
            longest: RecentPeak::default(),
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

    /// Notes that an editlog's sync has ended.
    pub(crate) fn end(&mut self, now: BootTime) {
        if let Some(started_at) = self.started_at {
            self.histogram.record_duration(now.since(started_at));
        }
        self.end_several(1, now);
    }

    /// Notes that `count` syncs in a row have ended.
    pub(crate) fn end_several(&mut self, count: u32, now: BootTime) {
        let Some(started_at) = self.started_at.take() else {
            return;
        };
        let duration = now.since(started_at) / count;
        self.ended_at = now;
        self.recent.rotate_right(1);
        self.recent[0] = Some(duration);
        self.longest.record(duration, now);
        if duration < SLOW_SYNC {
            self.slow_since = None;
        } else {
            self.slow_since.get_or_insert(started_at);
        }
    }

    /// Returns the duration of the last sync.
    pub(crate) fn last(&self) -> Duration {
        self.recent[0].unwrap_or_default()
    }

    /// Returns the shortest duration of the last syncs, so that one long sync does not count.
    pub(crate) fn usual(&self) -> Duration {
        self.recent.into_iter().flatten().min().unwrap_or_default()
    }

    /// Returns the duration of the longest recent sync, including one in progress.
    pub(crate) fn longest(&self, now: BootTime) -> Duration {
        self.longest.get(now).max(self.in_progress(now))
    }

    /// Returns how long the sync in progress has taken so far.
    pub(crate) fn in_progress(&self, now: BootTime) -> Duration {
        self.started_at.map_or(Duration::ZERO, |at| now.since(at))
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

/// Times the save of a file with two slots, which takes two syncs.
pub(crate) struct SlotTimer(pub(crate) Env, pub(crate) Arc<Mutex<SyncTimes>>);

impl SlotTimer {
    pub(crate) fn time<T>(self, save: impl FnOnce() -> T) -> T {
        let SlotTimer(env, times) = self;
        lock(&times).begin(env.now());
        let saved = save();
        lock(&times).end_several(2, env.now());
        saved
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
    fn the_usual_time_grows_only_if_all_recent_syncs_are_long() {
        let mut times = SyncTimes::default();
        times.begin(at(0));
        times.end_several(2, at(1200));
        assert_eq!(times.usual(), Duration::from_millis(600));
        sync(&mut times, 2000, 2001);
        sync(&mut times, 3000, 3700);
        sync(&mut times, 4000, 4800);
        assert_eq!(times.usual(), Duration::from_millis(1));
        sync(&mut times, 5000, 5900);
        assert_eq!(times.usual(), Duration::from_millis(700));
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

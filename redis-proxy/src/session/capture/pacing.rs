//! Decides when captured bytes are appended although earlier appends are still in flight.
//!
//! A write that waits for the previous commit and then for its own commit takes up to two round trips. So the proxy pipelines its appends
//! if commits are slow. If commits are fast, the wait is short and larger batches save CPU time, so the proxy does not pipeline.
//!
//! The *fastest* recent commit decides. It shows the delay of the network and the disks. The other commits also include the time that an
//! append has waited for a busy CPU, and more appends would only lengthen that wait.
//!
//! This module does no I/O and reads no clock. It has no part in what counts as committed.

use redoubt_types::limits::APPEND_WINDOW_ENTRIES;
use redoubt_types::{BootTime, Offset};
use std::time::Duration;

/// Commits are slow if the fastest recent commit took at least this long. Commits on loopback are faster, and commits between zones are
/// slower.
const SLOW_COMMIT: Duration = Duration::from_millis(1);
/// How many appends are sent in the time of one commit. A write waits for this fraction of a commit at most. The other half of the window
/// remains for commits that take longer than the fastest.
const APPENDS_PER_COMMIT: u32 = APPEND_WINDOW_ENTRIES as u32 / 2;
/// The shortest time between two pipelined appends. It limits the CPU time that the nodes spend on them.
const SPACING_MIN: Duration = Duration::from_micros(500);
/// A commit counts as recent for at least one period, and for two at most.
const PERIOD: Duration = Duration::from_secs(30);

/// The times of recent appends and commits.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    last_sent_at: BootTime,
    /// The end and the send time of the append that is being timed.
    timed: Option<(Offset, BootTime)>,
    /// The fastest commit of the current period, and of the previous period.
    fastest: [Option<Duration>; 2],
    period_end: BootTime,
}

impl Pacing {
    /// Records that the bytes up to `end` were sent at `now`.
    pub(super) fn sent(&mut self, end: Offset, now: BootTime) {
        self.last_sent_at = now;
        self.timed.get_or_insert((end, now));
    }

    /// Records that the journal has committed everything up to `end`. Returns how long that took, if the append was timed.
    pub(super) fn committed(&mut self, end: Offset, now: BootTime) -> Option<Duration> {
        let (_, sent_at) = self.timed.take_if(|(timed_end, _)| *timed_end <= end)?;
        if now >= self.period_end {
            self.fastest = [None, self.fastest[0]];
            self.period_end = now.plus(PERIOD);
        }
        let took = now.since(sent_at);
        self.fastest[0] = Some(self.fastest[0].map_or(took, |fastest| fastest.min(took)));
        Some(took)
    }

    /// Returns when the next append may be sent beside those in flight. `None` means that it waits for their commit.
    pub(super) fn next_append_at(&self) -> Option<BootTime> {
        let fastest = self.fastest.into_iter().flatten().min()?;
        let spacing = (fastest / APPENDS_PER_COMMIT).max(SPACING_MIN);
        (fastest >= SLOW_COMMIT).then(|| self.last_sent_at.plus(spacing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(us: u64) -> BootTime {
        BootTime::new(Duration::from_micros(us))
    }

    /// Sends an append at `sent_us`, commits it `took_us` later, and returns the spacing of the appends in microseconds.
    fn spacing_after(pacing: &mut Pacing, sent_us: u64, took_us: u64) -> Option<u128> {
        pacing.sent(Offset::new(sent_us), at(sent_us));
        pacing.committed(Offset::new(sent_us), at(sent_us + took_us));
        Some(pacing.next_append_at()?.since(at(sent_us)).as_micros())
    }

    #[test]
    fn appends_are_pipelined_only_if_commits_are_slow() {
        assert_eq!(Pacing::default().next_append_at(), None);
        for (took_us, spacing) in [(400, None), (2_000, Some(500)), (32_000, Some(2_000))] {
            assert_eq!(spacing_after(&mut Pacing::default(), 1, took_us), spacing);
        }
    }

    #[test]
    fn a_fast_commit_counts_for_one_to_two_periods() {
        let mut pacing = Pacing::default();
        spacing_after(&mut pacing, 1, 400);
        let is_pipelined = |second: &u64| spacing_after(&mut pacing, second * 1_000_000, 8_000).is_some();
        assert_eq!((1..100).find(is_pipelined), Some(60));
        assert_eq!(spacing_after(&mut pacing, 61_000_000, 400), None);
    }

    #[test]
    fn the_commit_of_an_earlier_append_does_not_time_a_later_append() {
        let mut pacing = Pacing::default();
        pacing.sent(Offset::new(1), at(0));
        pacing.sent(Offset::new(2), at(100));
        pacing.committed(Offset::new(1), at(16_000));
        pacing.sent(Offset::new(3), at(16_000));
        pacing.committed(Offset::new(2), at(16_100));
        assert_eq!(pacing.next_append_at(), Some(at(17_000)));
    }
}

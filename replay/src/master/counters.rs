//! Counts this replay's compactions and automatic repairs for the metrics.

use redoubt_types::Base;
use std::time::Duration;

/// The results of all compactions since the program started.
#[derive(Clone, Debug, Default)]
pub(crate) struct CompactionCounters {
    /// The number of compactions that committed a new base.
    pub(crate) done: u64,
    /// The number of those bases that a standby has made.
    pub(crate) from_standby: u64,
    pub(crate) failed: u64,
    /// The automatic repairs of each kind of fault, and the keys in which they have changed the journal.
    pub(crate) repaired_failures: u64,
    pub(crate) repaired_differences: u64,
    pub(crate) repaired_keys: u64,
    /// The longest time for which a standby has waited for two forks.
    pub(crate) longest_hold: Duration,
    /// The base of the last successful compaction, and how long that compaction ran.
    pub(crate) last: Option<(Base, Duration)>,
}

impl CompactionCounters {
    /// Records a compaction that produced `base`. `duration` is how long it ran.
    pub(crate) fn done(&mut self, base: &Base, duration: Duration) {
        self.done += 1;
        self.last = Some((base.clone(), duration));
    }

    pub(crate) fn held(&mut self, duration: Duration) {
        self.longest_hold = self.longest_hold.max(duration);
    }
}

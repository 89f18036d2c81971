//! Counts this replay's compactions for the metrics.

use redoubt_types::Base;
use std::time::Duration;

/// The results of all compactions since the program started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompactionCounters {
    /// The number of compactions that committed a new base.
    pub(crate) done: u64,
    pub(crate) failed: u64,
    /// The last successful compaction.
    pub(crate) last: Option<CompletedCompaction>,
}

/// A successful compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CompletedCompaction {
    pub(crate) duration: Duration,
    /// The size of its base.
    pub(crate) bytes: u64,
    /// The number of keys in its base.
    pub(crate) keys: u64,
}

impl CompactionCounters {
    /// Records a compaction that produced `base`. `duration` is how long it ran.
    pub(crate) fn done(&mut self, base: &Base, duration: Duration) {
        self.done += 1;
        self.last = Some(CompletedCompaction {
            duration,
            bytes: base.bytes,
            keys: base.keys,
        });
    }
}

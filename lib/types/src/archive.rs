//! Defines the facts about a journal's archive that replays report.

use crate::{Offset, WallTime};
use std::time::Duration;

/// The result of a drill, or of a verification of the whole archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveCheck {
    /// When the check ended.
    pub ended: WallTime,
    /// How long it took.
    pub duration: Duration,
    /// The end of the archived stream that it read.
    pub end: Offset,
    /// The number of keys that a drill has restored.
    pub keys: u64,
    /// A clause that says why the check has failed.
    pub failure: Option<String>,
}

/// A replay's knowledge of its archive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchiveStatus {
    /// The time of the newest moment that can be restored.
    pub restorable_until: Option<WallTime>,
    /// The result of the last drill.
    pub drill: Option<ArchiveCheck>,
}

impl ArchiveStatus {
    /// Combines the knowledge of two replays. The later facts count.
    #[must_use]
    pub fn merge(self, other: ArchiveStatus) -> ArchiveStatus {
        let drills = self.drill.into_iter().chain(other.drill);
        ArchiveStatus {
            restorable_until: self.restorable_until.max(other.restorable_until),
            drill: drills.max_by_key(|drill| drill.ended),
        }
    }
}

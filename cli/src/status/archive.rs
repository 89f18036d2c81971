//! Describes a journal's archive for `redoubt status` and the page. This module is pure.

use crate::duration::ms;
use redoubt_types::warning::rough_duration;
use redoubt_types::{ArchiveStatus, WallTime};
use serde::Serialize;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ArchiveView {
    /// The age of the newest moment that can be restored, or null if there is none.
    pub(crate) restorable_age_ms: Option<u64>,
    /// The last drill, or null if there was none.
    pub(crate) drill: Option<DrillView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct DrillView {
    passed: bool,
    failure: Option<String>,
    age_ms: u64,
    duration_ms: u64,
    keys: u64,
    /// The other fields in words.
    pub(crate) summary: String,
}

impl ArchiveView {
    pub(crate) fn of(status: ArchiveStatus, now: WallTime) -> Self {
        let drill = status.drill.map(|drill| {
            let (age, seconds) = (now.since(drill.ended), drill.duration.as_secs_f64());
            DrillView {
                passed: drill.failure.is_none(),
                age_ms: ms(age),
                duration_ms: ms(drill.duration),
                keys: drill.keys,
                summary: match drill.failure {
                    None => format!(
                        "passed {} ago: {} keys in {seconds:.1} s",
                        rough_duration(age),
                        drill.keys
                    ),
                    Some(_) => format!("failed {} ago", rough_duration(age)),
                },
                failure: drill.failure,
            }
        });
        ArchiveView {
            restorable_age_ms: status.restorable_until.map(|time| ms(now.since(time))),
            drill,
        }
    }
}

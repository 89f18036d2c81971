//! Defines the words by which the verdict recognizes a warning of a cell or a replay.
//!
//! A warning is plain text, so nodes and commands of every release can pass it on and print it. The constants must not change.

use std::time::Duration;

/// Begins a warning about a certificate that expires.
pub const CERTIFICATE: &str = "a certificate needs renewal: ";
/// Begins a warning about an archive that lacks old writes.
pub const LATE_ARCHIVE: &str = "the archive is late: ";

/// Rounds a duration down for a reader, for example to `3 h`.
pub fn rough_duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

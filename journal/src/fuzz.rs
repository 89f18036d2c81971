//! Defines the fuzz target for the decoders of log entries and checkpoints (`tests/fuzz/`).
//!
//! The storage crate also has a fuzz target named `values`. Both targets use the same corpus, and the storage crate generates its seeds.
//! Decoders ignore checksums during fuzzing.

use crate::admission::LogEntry;
use crate::raft::checkpoint;
use bytes::Bytes;
use target::Target;

#[path = "../../tests/fuzz/target.rs"]
pub mod target;

/// All fuzz targets of this crate.
pub const TARGETS: [Target; 1] = [Target {
    name: "values",
    run: values,
    seeds: Vec::new,
}];

/// Runs the target `name`.
///
/// # Panics
/// When no target has that name, or the target finds a fault.
pub fn run(name: &str, bytes: &[u8]) {
    target::run(&TARGETS, name, bytes);
}

/// Feeds `bytes` to the decoders of log entries and checkpoints.
pub fn values(bytes: &[u8]) {
    let _ = LogEntry::decode(&Bytes::copy_from_slice(bytes));
    checkpoint::fuzz(bytes);
}

#[cfg(test)]
thread_local! {
    /// Whether the test on this thread is fuzzing.
    pub(crate) static IGNORES_CHECKSUMS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_survives_mutated_inputs() {
        IGNORES_CHECKSUMS.set(true);
        target::mutate_corpus(&TARGETS, "values", 50_000);
    }
}

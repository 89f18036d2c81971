//! Fuzz targets for the code that reads a disk (`fuzz/`).
//!
//! Decoders ignore checksums during fuzzing. A checksum would stop almost every changed input, and the code behind it
//! must not rely on it. A target panics or hangs if it finds a fault.

use crate::append::Command;
use crate::raft::fuzz_checkpoint;
use crate::segment::fuzz as segment;
use bytes::Bytes;
use target::Target;

#[path = "../../fuzz/target.rs"]
pub mod target;

/// All fuzz targets of this crate.
pub const TARGETS: [Target; 3] = [
    Target {
        name: "record",
        run: segment::record,
        seeds: segment::record_seeds,
    },
    Target {
        name: "directory",
        run: segment::directory,
        seeds: segment::directory_seeds,
    },
    Target {
        name: "values",
        run: values,
        seeds: segment::value_seeds,
    },
];

/// Runs the target `name`.
///
/// # Panics
/// When no target has that name, or the target finds a fault.
pub fn run(name: &str, bytes: &[u8]) {
    target::run(&TARGETS, name, bytes);
}

/// Feeds `bytes` to the decoders of commands, checkpoints and the values that are stored beside the records.
pub fn values(bytes: &[u8]) {
    let _ = Command::decode(&Bytes::copy_from_slice(bytes));
    fuzz_checkpoint(bytes);
    segment::values(bytes);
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
    fn the_seed_corpus_is_that_of_this_format_and_every_target_takes_it() {
        target::take_seeds(&TARGETS);
    }

    #[test]
    fn record_survives_mutated_inputs() {
        IGNORES_CHECKSUMS.set(true);
        target::mutate_corpus(&TARGETS, "record", 50_000);
    }

    #[test]
    fn directory_survives_mutated_inputs() {
        IGNORES_CHECKSUMS.set(true);
        target::mutate_corpus(&TARGETS, "directory", 2_000);
    }

    #[test]
    fn values_survives_mutated_inputs() {
        IGNORES_CHECKSUMS.set(true);
        target::mutate_corpus(&TARGETS, "values", 50_000);
    }
}

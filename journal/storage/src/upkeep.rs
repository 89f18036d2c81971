//! Checks, repairs and merges the files of a log.

pub(super) mod background;
pub(super) mod merge;
pub(super) mod salvage;
pub(super) mod scrub;

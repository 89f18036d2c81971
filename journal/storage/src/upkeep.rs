//! Checks, repairs and merges the files of a log.

pub(crate) mod background;
pub(crate) mod merge;
pub(crate) mod salvage;
pub(crate) mod scrub;

//! Examines the files after a stop or a crash, and decides where the log continues.

pub(super) mod gap;
pub(super) mod list_files;
pub(crate) mod open;
pub(crate) mod recover;
pub(crate) mod scan;

//! Examines the files after a stop or a crash, and decides where the log continues.

pub(super) mod found;
pub(super) mod gap;
pub(super) mod open;
pub(super) mod recover;
pub(super) mod scan;

//! What a crash left, and where the log goes on.

pub(super) mod found;
pub(super) mod gap;
pub(super) mod open;
pub(super) mod recover;
pub(super) mod scan;

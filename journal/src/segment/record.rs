//! What the bytes of a record and of an editlog mean.

pub(super) mod batch;
pub(super) mod error;
pub(super) mod format;
pub(super) mod image;
pub(super) mod model;

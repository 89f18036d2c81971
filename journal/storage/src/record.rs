//! Defines the bytes of records and editlogs, and the types that they encode.

pub(super) mod batch;
pub(super) mod error;
pub(super) mod format;
pub(super) mod image;
pub(super) mod model;

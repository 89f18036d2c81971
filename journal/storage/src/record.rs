//! Defines the byte format of records and editlogs, and the types that are stored in that format.

pub(crate) mod batch;
pub(crate) mod error;
pub(crate) mod format;
pub(crate) mod image;
pub(crate) mod types;

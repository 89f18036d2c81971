//! Defines the bytes of records and editlogs, and the types that they encode.

pub(crate) mod batch;
pub(crate) mod error;
pub(crate) mod format;
pub(crate) mod image;
pub(crate) mod types;

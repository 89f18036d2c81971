//! Keeps the names that earlier releases exported. New code must not use them.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

#[deprecated]
pub use crate::{PreallocatingCodec as RoomyCodec, PreallocatingEncoder as RoomyEncoder};

//! Keeps the names that earlier releases exported. New code must not use them.
//!
//! A module `in_x` holds the old names of the module `x`, which exports them again.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

pub(crate) mod in_limits {
    #[deprecated]
    pub use crate::limits::UnauthenticatedConnections as Lobby;
}

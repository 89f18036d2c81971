//! Keeps the names that earlier releases exported. New code must not use them.
//!
//! A module `in_x` holds the old names of the module `x`, which exports them again.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

impl crate::Reloads {
    #[deprecated = "use `expiry_warnings`"]
    pub fn certificate_warnings(&self, env: &redoubt_env::Env) -> Vec<String> {
        redoubt_types::warning::texts(&self.expiry_warnings(env))
    }
}

pub(crate) mod in_limits {
    #[deprecated]
    pub use crate::limits::UnauthenticatedConnections as Lobby;
}

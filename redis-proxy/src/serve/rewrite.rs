//! Rewrites the replies that would show the proxy's own connections and commands, and the cursors of a shard's scans.

pub(crate) mod cursors;
pub mod monitor;
mod proxy_commands;
pub mod server_info;

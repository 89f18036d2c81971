//! Rewrites the replies that would show the proxy's own connections and commands, the cursors of scans, and the replies to mended commands.

pub(crate) mod clients;
pub(crate) mod cursors;
pub(crate) mod edit;
pub(crate) mod monitor;
pub(crate) mod prefixes;
mod proxy_commands;
pub(crate) mod server_info;

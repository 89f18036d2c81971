//! Rewrites the replies that would show the proxy's own connections and commands.

pub mod monitor;
mod proxy_commands;
pub mod server_info;

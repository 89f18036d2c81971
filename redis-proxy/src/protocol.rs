//! Knows the commands and replies of a Redis server. Everything here is pure, and knows no other part of the proxy.

pub(crate) mod client_names;
pub(crate) mod client_state;
pub(crate) mod cluster_commands;
pub(crate) mod command_keys;
pub(crate) mod command_kind;
pub(crate) mod expected;
pub(crate) mod glob;
pub(crate) mod identity;
pub(crate) mod login;
pub(crate) mod number;
pub(crate) mod port_kind;
pub(crate) mod receipt;
pub(crate) mod reply;
pub(crate) mod resp_version;
pub(crate) mod rights;
pub(crate) mod script_sha;
pub(crate) mod set_repl;
pub(crate) mod subscriptions;
pub(crate) mod transaction;
pub(crate) mod writes;

//! Opens and checks the proxy's connections to its server.
//!
//! This module proves that a connection leads to the session's server *process* before any client's bytes pass over it (H9). It also sends
//! the barriers. The proxy uses its parts in this order: [`Upstream`] holds the address and credentials, [`Control`] carries the proxy's
//! own commands, [`prove`] checks the process, and [`barrier`] sends barriers.

pub mod barrier;
pub(crate) mod cause;
mod check_identity;
pub(crate) mod client_list;
pub(crate) mod conditions;
mod control;
mod fetch_commands;
pub(crate) mod kill_scripts;
mod login;
pub(crate) mod pause_writes;
pub(crate) mod prefixed_scripts;
pub mod protected_connections;
pub(crate) mod remedy;
pub(crate) mod rewrites;
pub(crate) mod server_bugs;
pub(crate) mod unblock;

pub use check_identity::{ProveError, Proven, prove, prove_for_client};
pub(crate) use check_identity::{connect_unproven, load_commands, prove_open};
pub use control::Control;
pub(crate) use control::reject_busy_replies;
pub(crate) use fetch_commands::{NAMES_PER_PART, call_hidden, fetch_command_table};
pub use login::{DEFAULT_USER, Login, Upstream};

/// The last argument of the proxy's own commands. The server ignores it, and the proxy uses it to hide those commands from a client's
/// MONITOR.
pub(crate) const OWN: &[u8] = b"redoubt";

/// Begins the key of the probe's write. That write never creates or changes the key.
pub(crate) const PROBE_KEY: &str = "redoubt:probe";

/// The barrier's command.
pub(crate) const BARRIER: &[&[u8]] = &[b"INFO", b"replication", OWN];

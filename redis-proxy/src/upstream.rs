//! Opens and checks the proxy's connections to its server.
//!
//! This module proves that a connection leads to the session's server *process* before any client's bytes pass over it (H9). It also sends
//! the barriers. The proxy uses its parts in this order: [`Upstream`] holds the address and credentials, [`Control`] carries the proxy's
//! own commands, [`prove`] checks the process, and [`barrier`] sends barriers.

pub mod barrier;
mod check_identity;
pub(crate) mod command_table;
mod control;
pub(crate) mod kill_scripts;
mod login;
pub(crate) mod pause_writes;
pub(crate) mod stopped;

pub use crate::compat::in_upstream::*;
pub use check_identity::{ProveError, Proven, prove, prove_for_client};
pub(crate) use check_identity::{connect_unproven, prove_open, prove_with_commands, reject_busy_replies};
pub use control::Control;
pub(crate) use control::write_commands;
pub use login::{DEFAULT_USER, Login, Upstream};

/// The last argument of the proxy's own commands. The server ignores it, and the proxy uses it to hide those commands from a client's
/// MONITOR.
pub const OWN: &[u8] = b"redoubt";

/// Begins the key of the probe's write. That write never creates or changes the key.
pub(crate) const PROBE_KEY: &str = "redoubt:probe";

//! The proxy's connections to its server.
//!
//! This module proves that a connection leads to the session's server *process* before any client's bytes pass over it (H9). It also sends
//! the barriers. In data-path order, [`Upstream`] holds the address and credentials, [`Control`] carries the proxy's own commands,
//! [`prove`] checks the process, and [`fence`] sends barriers.

mod access;
mod control;
pub mod fence;
mod prove;
pub(crate) mod scripts;
pub(crate) mod still;
pub(crate) mod stopped;

pub use access::{DEFAULT_USER, Login, Upstream};
pub use control::Control;
pub(crate) use prove::connect_unproven;
pub(crate) use prove::reject_busy_replies;
pub use prove::{ProveError, Proven, prove, prove_for_client};

/// The last argument of the proxy's own commands. The server ignores it, and the proxy uses it to hide those commands from a client's
/// MONITOR.
pub const OWN: &[u8] = b"redoubt";

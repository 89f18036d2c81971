//! Acts as the master of stock replicas, over PSYNC.

mod accept;
mod budget;
mod failing;
mod full_sync;
mod link;
mod password;
mod ports;
mod registry;
mod save;
mod serve;
mod shared;

pub(crate) use accept::accept;
pub(crate) use link::handshake;
pub(crate) use ports::listen_on;
pub(crate) use registry::{Follower, host_and_port};
pub(crate) use save::Saver;
pub use serve::Replay;
pub(crate) use serve::warnings;
pub(crate) use shared::{Shared, Span};

//! Acts as the master of stock replicas, over PSYNC.

mod budget;
mod failing;
mod full_sync;
mod link;
mod password;
mod ports;
mod registry;
mod serve;

pub(crate) use link::handshake;
pub(crate) use ports::listen_on;
pub(crate) use registry::Follower;
pub use serve::Replay;
pub(crate) use serve::{Shared, Span, accept, warnings};

//! The replicas' side: a stock server's master, over PSYNC.

mod full_sync;
mod link;
mod ports;
mod registry;
mod serve;

pub(crate) use ports::listen_on;
pub use serve::Replay;
pub(crate) use serve::{Shared, Span, accept};

//! Forwards the commands of clients to the server, over a shared or a dedicated connection.

pub mod backpressure;
pub mod dedicated;
pub(crate) mod reply_budget;
pub(crate) mod resp_version;
pub mod shared;

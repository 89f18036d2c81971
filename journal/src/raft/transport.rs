//! Carries Raft's requests between nodes.

mod batching;
pub(crate) mod calls;
pub(crate) mod client;
mod coalesce;
pub(crate) mod connections;
pub(crate) mod envelope;
mod split_stream;

//! Sends heartbeats, starts elections, and chooses the node that should lead.

pub(crate) mod catalog_version;
pub(crate) mod heartbeat;
pub(crate) mod leader_transfer;
pub(crate) mod nearness;
mod placement;
mod spread;
pub(crate) mod timer;

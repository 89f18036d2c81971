//! Sends heartbeats, starts elections, and chooses the node that should lead.

pub(crate) mod appeals;
pub(crate) mod catalog_version;
pub(crate) mod heartbeat;
pub(crate) mod leader_transfer;
pub(crate) mod nearness;
mod placement;
mod silence;
mod spread;
pub(crate) mod timer;

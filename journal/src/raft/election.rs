//! Sends heartbeats, starts elections, and chooses the node that should lead.

pub(crate) mod heartbeat;
pub(crate) mod leader_transfer;
mod placement;
mod timer;

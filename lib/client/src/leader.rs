//! Chooses the leader from the nodes' answers. This module is pure.
//!
//! A leader that is cut off keeps its role for a while, although the other nodes have elected a successor. So two nodes may claim to lead.

use crate::error::ClientError;
use crate::types::{Description, NodeStatus};
use std::cmp::Reverse;

/// The role of a node that claims to lead.
pub(crate) const LEADER: &str = "leader";

impl NodeStatus {
    /// Whether the node claims to lead. It may have been deposed, so use [`leader_among`] for the answers of several nodes.
    pub fn is_leader(&self) -> bool {
        self.role == LEADER
    }

    /// Returns the journal's state, if a quorum confirms it.
    pub fn confirmed(&self) -> Option<&Description> {
        self.description.as_ref().filter(|journal| journal.confirmed)
    }
}

/// Returns the node that claims to lead. If several do, it prefers a node that a quorum confirms, then the node that most nodes follow, then
/// the highest tail, and then the first answer.
pub fn leader_among(responses: &[(String, Result<NodeStatus, ClientError>)]) -> Option<&NodeStatus> {
    let statuses = || responses.iter().flat_map(|(_, status)| status);
    statuses().filter(|node| node.is_leader()).min_by_key(|node| {
        let followers = statuses().filter(|other| other.leader.as_ref() == Some(&node.identity.address));
        let tail = node.description.as_ref().map(|journal| journal.position.tail);
        Reverse((node.confirmed().is_some(), followers.count(), tail))
    })
}

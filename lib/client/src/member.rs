//! Adds, removes, replaces and moves members.

use crate::client::Client;
use crate::convert;
use crate::error::{ClientError, WriterError};
use crate::printable::printable;
use crate::refusal::{NodeError, Refusal};
use crate::types::Member;
use redoubt_proto::v1;
use redoubt_proto::v1::replace_member_response::Outcome;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{ClusterId, NodeId, ReplId};
use std::time::Duration;

/// How long the leader may take for one step of a change. Before the leader writes the step, it polls all members, and each poll of a dead
/// member must time out.
const STEP_DEADLINE: Duration = RPC_DEADLINE.saturating_mul(5);

/// The progress of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replacing {
    /// The change is unfinished, and another call continues it. The text describes the progress.
    GoesOn(String),
    /// The change is complete. After a replacement, the new node votes and the old node is no longer a member.
    Done,
}

/// A requested membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// A node that has joined becomes a voter.
    Add(Member),
    /// The member with this name or id is removed.
    Remove(String),
    /// A member gets a new address.
    Move {
        /// Its name or id.
        name: String,
        /// The node that responds at the new address.
        at: Member,
    },
}

impl MemberChange {
    fn to_wire(&self) -> v1::change_member_request::Change {
        use v1::change_member_request::Change;
        match self {
            MemberChange::Add(new) => Change::Add(convert::member_to(new)),
            MemberChange::Remove(name) => Change::Remove(name.clone()),
            MemberChange::Move { name, at } => Change::Move(v1::MoveMember {
                name: name.clone(),
                at: Some(convert::member_to(at)),
            }),
        }
    }
}

impl Client {
    /// Prepares the empty node at `endpoint` to be added to `cluster`. `replid` is the first replid of the cluster's journal, and `node` is
    /// the expected node id.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] when the node does not respond. [`ClientError::Refused`] when it belongs to another cluster or has
    /// another node id.
    pub async fn join(
        &self,
        endpoint: &str,
        cluster: ClusterId,
        replid: ReplId,
        node: NodeId,
    ) -> Result<(), ClientError> {
        let request = v1::JoinRequest {
            cluster_id: cluster.to_string(),
            replid: replid.to_string(),
            node_id: node.get(),
        };
        let at = self.node(endpoint)?;
        let nodes = &self.inner.nodes;
        let joining = async {
            let mut cluster = nodes.cluster(at)?;
            Refusal::check(&nodes.call(RPC_DEADLINE, cluster.join(request)).await?.refused)
        };
        joining.await.map_err(|error| error.at(endpoint))
    }

    /// Takes the next step of replacing the voter named `old` with the node `new`. That node must have joined already. Call this method
    /// again until the replacement is done.
    ///
    /// # Errors
    /// [`WriterError::Refused`] when the replacement is not possible. After [`WriterError::Unavailable`], call this method again.
    pub async fn replace_member(
        &self,
        old: &str,
        new: &Member,
        deadline: Duration,
    ) -> Result<Replacing, WriterError> {
        let send_request = |node, cluster_id, _| async move {
            let mut cluster = self.inner.nodes.cluster(node)?;
            let request = v1::ReplaceMemberRequest {
                cluster_id,
                old: old.to_owned(),
                new: Some(convert::member_to(new)),
            };
            let step = cluster.replace_member(request);
            match self.inner.nodes.call(STEP_DEADLINE, step).await?.outcome {
                Some(Outcome::GoesOn(text)) => Ok(Replacing::GoesOn(printable(&text))),
                Some(Outcome::Done(_)) => Ok(Replacing::Done),
                Some(Outcome::Refused(r)) => Err(NodeError::refused(&r)),
                None => Err(NodeError::fault("the node's answer to `member replace` is empty")),
            }
        };
        self.call_leader(deadline, send_request).await
    }

    /// Takes the next step of a membership change. Call it again until it is done.
    ///
    /// # Errors
    /// [`WriterError::Refused`] when the change is not possible. After [`WriterError::Unavailable`], call it again.
    pub async fn change_member(
        &self,
        change: &MemberChange,
        deadline: Duration,
    ) -> Result<Replacing, WriterError> {
        use v1::change_member_response::Outcome;
        let send_request = |node, cluster_id, _| async move {
            let mut cluster = self.inner.nodes.cluster(node)?;
            let request = v1::ChangeMemberRequest {
                cluster_id,
                change: Some(change.to_wire()),
            };
            let step = cluster.change_member(request);
            match self.inner.nodes.call(STEP_DEADLINE, step).await?.outcome {
                Some(Outcome::GoesOn(text)) => Ok(Replacing::GoesOn(printable(&text))),
                Some(Outcome::Done(_)) => Ok(Replacing::Done),
                Some(Outcome::Refused(r)) => Err(NodeError::refused(&r)),
                None => Err(NodeError::fault("the node's answer to a member change is empty")),
            }
        };
        self.call_leader(deadline, send_request).await
    }
}

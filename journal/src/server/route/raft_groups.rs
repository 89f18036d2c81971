//! Implements the gRPC service `redoubt.v1.Groups`, with which nodes manage the Raft groups of named journals.

use super::{Router, RpcResult};
use crate::catalog::member_from_wire;
use crate::host::heartbeats;
use crate::members::ChangeProgress;
use crate::storage::ClusterMembershipSeed;
use redoubt_proto::v1::groups_server::Groups;
use redoubt_proto::{cluster_id, replid, v1};
use tonic::{Request, Response, Status};
use tracing::Instrument;

impl Router {
    /// Invites this node's copy of a journal to join the journal's Raft group. The journal's own task performs the join. If this request
    /// performed the join, the caller could interrupt the start of Raft by disconnecting.
    async fn invite(&self, request: v1::JoinGroupRequest) -> Result<(), String> {
        let join = request
            .join
            .ok_or("the request to join a journal lacks the field `join`")?;
        let handle = self.host.copy_by_number(request.number);
        let handle = handle.ok_or("this node has no such journal")?;
        let open = handle.enter().await;
        let open = open.map_err(|status| status.message().to_owned())?;
        if open.copy.identity().node.get() != join.node_id {
            return Err(
                "the request to join is outdated: it names an earlier copy of the journal on this node"
                    .to_owned(),
            );
        }
        handle.invitation.send_replace(Some(ClusterMembershipSeed {
            cluster: cluster_id("cluster_id", &join.cluster_id).map_err(|e| e.to_string())?,
            replid: replid("replid", &join.replid).map_err(|e| e.to_string())?,
            members: Vec::new(),
        }));
        Ok(())
    }
}

#[tonic::async_trait]
impl Groups for Router {
    async fn beat(&self, request: Request<v1::BeatRequest>) -> RpcResult<v1::BeatResponse> {
        Ok(heartbeats::respond(&self.host, request.into_inner()).await)
    }

    async fn join_group(&self, request: Request<v1::JoinGroupRequest>) -> RpcResult<v1::JoinGroupResponse> {
        let refused = self.invite(request.into_inner()).await.err();
        Ok(Response::new(v1::JoinGroupResponse { refused }))
    }

    async fn align_group(
        &self,
        request: Request<v1::AlignGroupRequest>,
    ) -> RpcResult<v1::AlignGroupResponse> {
        let v1::AlignGroupRequest { envelope, voters } = request.into_inner();
        let voters = voters.iter().map(member_from_wire).collect::<Result<_, _>>();
        let voters = voters.map_err(|e| Status::invalid_argument(e.to_string()))?;
        let handle = self.target_copy(envelope.as_ref());
        if handle.name.is_default() {
            return Err(Status::not_found(
                "can't change the journal's members: its last known leader no longer has a copy of the journal",
            ));
        }
        let open = handle.enter().await?;
        let step = open.copy.member_changes.align(envelope.as_ref(), voters);
        let (note, done) = match step.instrument(handle.span.clone()).await {
            Ok(ChangeProgress::Done) => (String::new(), true),
            Ok(ChangeProgress::GoesOn(note)) | Err(note) => (note, false),
        };
        Ok(Response::new(v1::AlignGroupResponse { note, done }))
    }
}

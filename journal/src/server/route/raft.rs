//! Implements the gRPC service `redoubt.v1.Raft`. The cluster id in a request's envelope chooses the journal.

use super::{ResponseStream, Router, RpcResult};
use crate::host::{CopyHandle, CopyState};
use crate::raft::transport::frames::Messages;
use futures_util::stream::{self, StreamExt};
use redoubt_proto::v1;
use redoubt_proto::v1::raft_server::Raft;
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming};
use tracing::Instrument;

impl Router {
    pub(super) fn target_copy(&self, envelope: Option<&v1::RaftEnvelope>) -> Arc<CopyHandle> {
        self.0
            .slot_by_cluster(envelope.map_or("", |envelope| &envelope.cluster_id))
    }

    /// Serves a stream of entries, whether gRPC or frames carry it. The first request chooses the journal.
    pub(crate) async fn replicate(
        &self,
        mut requests: Messages<v1::RaftAppendRequest>,
    ) -> Result<Messages<v1::RaftAppendResponse>, Status> {
        let Some(first) = requests.next().await.transpose()? else {
            return Ok(stream::empty().boxed());
        };
        let copy = self.target_copy(first.envelope.as_ref()).open_copy()?;
        Ok(copy.while_open(copy.raft.replicate(first, requests)))
    }
}

#[tonic::async_trait]
impl Raft for Router {
    type AppendEntriesStream = ResponseStream<v1::RaftAppendResponse>;

    async fn append_entries(
        &self,
        request: Request<Streaming<v1::RaftAppendRequest>>,
    ) -> RpcResult<Self::AppendEntriesStream> {
        let responses = self.replicate(request.into_inner().boxed()).await;
        responses.map(Response::new)
    }

    async fn vote(&self, request: Request<v1::RaftVoteRequest>) -> RpcResult<v1::RaftVoteResponse> {
        let slot = self.target_copy(request.get_ref().envelope.as_ref());
        slot.open_copy()?
            .raft
            .vote(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn pre_vote(&self, request: Request<v1::RaftVoteRequest>) -> RpcResult<v1::RaftVoteResponse> {
        let slot = self.target_copy(request.get_ref().envelope.as_ref());
        slot.open_copy()?
            .raft
            .pre_vote(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::RaftTransferRequest>,
    ) -> RpcResult<v1::RaftTransferResponse> {
        let slot = self.target_copy(request.get_ref().envelope.as_ref());
        slot.open_copy()?
            .raft
            .transfer_leader(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn read_index(
        &self,
        request: Request<v1::RaftReadIndexRequest>,
    ) -> RpcResult<v1::RaftReadIndexResponse> {
        let slot = self.target_copy(request.get_ref().envelope.as_ref());
        slot.open_copy()?
            .raft
            .read_index(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn current_vote(
        &self,
        request: Request<v1::RaftCurrentVoteRequest>,
    ) -> RpcResult<v1::RaftCurrentVoteResponse> {
        let slot = self.target_copy(request.get_ref().envelope.as_ref());
        slot.open_copy()?
            .raft
            .current_vote(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn install_snapshot(
        &self,
        request: Request<v1::RaftSnapshotRequest>,
    ) -> RpcResult<v1::RaftSnapshotResponse> {
        let slot = self.target_copy(request.get_ref().envelope.as_ref());
        slot.open_copy()?
            .raft
            .install_snapshot(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn holds_base(
        &self,
        request: Request<v1::RaftHoldsBaseRequest>,
    ) -> RpcResult<v1::RaftHoldsBaseResponse> {
        let slot = self.target_copy(request.get_ref().envelope.as_ref());
        slot.open_copy()?
            .raft
            .holds_base(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn fetch_entries(
        &self,
        request: Request<v1::RaftFetchRequest>,
    ) -> RpcResult<v1::RaftFetchResponse> {
        let slot = self.target_copy(request.get_ref().envelope.as_ref());
        let state = slot.state.borrow().clone();
        if let CopyState::Repairing(repair) = state {
            return repair.fetch_entries(request).await;
        }
        slot.open_copy()?
            .raft
            .fetch_entries(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn meet(&self, request: Request<v1::RaftMeetRequest>) -> RpcResult<v1::RaftMeetResponse> {
        let slot = self.target_copy(request.get_ref().envelope.as_ref());
        let state = slot.state.borrow().clone();
        if let CopyState::Repairing(repair) = state {
            return repair.meet(request).await;
        }
        slot.open_copy()?
            .raft
            .meet(request)
            .instrument(slot.span.clone())
            .await
    }
}

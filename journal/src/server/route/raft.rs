//! Implements the gRPC service `redoubt.v1.Raft`. The cluster id in a request's envelope chooses the journal.

use super::{ResponseStream, Router, RpcResult};
use crate::host::{CopyHandle, CopyState};
use crate::open_copy::OpenCopy;
use futures_util::stream::{self, StreamExt};
use redoubt_frames::Messages;
use redoubt_proto::v1;
use redoubt_proto::v1::raft_server::Raft;
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming};
use tracing::{Instrument, Span};

impl Router {
    pub(super) fn target_copy(&self, envelope: Option<&v1::RaftEnvelope>) -> Arc<CopyHandle> {
        self.host.copy_by_cluster(envelope.map_or("", |e| &e.cluster_id))
    }

    /// Moves the request to the thread of the copy that `envelope` names. Returns that copy and its tracing span.
    async fn open_target(
        &self,
        envelope: Option<&v1::RaftEnvelope>,
    ) -> Result<(Arc<OpenCopy>, Span), Status> {
        let handle = self.target_copy(envelope);
        let open = handle.enter().await?;
        Ok((open, handle.span.clone()))
    }

    /// Serves a stream of entries, whether gRPC or frames carry it. The first request chooses the journal.
    pub(crate) async fn replicate(
        &self,
        mut requests: Messages<v1::RaftAppendRequest>,
    ) -> Result<Messages<v1::RaftAppendResponse>, Status> {
        let Some(first) = requests.next().await.transpose()? else {
            return Ok(stream::empty().boxed());
        };
        let open = self.target_copy(first.envelope.as_ref()).enter().await?;
        Ok(open.while_open(open.raft.replicate(first, requests)))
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
        let (open, span) = self.open_target(request.get_ref().envelope.as_ref()).await?;
        open.raft.vote(request).instrument(span).await
    }

    async fn pre_vote(&self, request: Request<v1::RaftVoteRequest>) -> RpcResult<v1::RaftVoteResponse> {
        let (open, span) = self.open_target(request.get_ref().envelope.as_ref()).await?;
        open.raft.pre_vote(request).instrument(span).await
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::RaftTransferRequest>,
    ) -> RpcResult<v1::RaftTransferResponse> {
        let (open, span) = self.open_target(request.get_ref().envelope.as_ref()).await?;
        open.raft.transfer_leader(request).instrument(span).await
    }

    async fn read_index(
        &self,
        request: Request<v1::RaftReadIndexRequest>,
    ) -> RpcResult<v1::RaftReadIndexResponse> {
        let (open, span) = self.open_target(request.get_ref().envelope.as_ref()).await?;
        open.raft.read_index(request).instrument(span).await
    }

    async fn current_vote(
        &self,
        request: Request<v1::RaftCurrentVoteRequest>,
    ) -> RpcResult<v1::RaftCurrentVoteResponse> {
        let (open, span) = self.open_target(request.get_ref().envelope.as_ref()).await?;
        open.raft.current_vote(request).instrument(span).await
    }

    async fn install_snapshot(
        &self,
        request: Request<v1::RaftSnapshotRequest>,
    ) -> RpcResult<v1::RaftSnapshotResponse> {
        let (open, span) = self.open_target(request.get_ref().envelope.as_ref()).await?;
        open.raft.install_snapshot(request).instrument(span).await
    }

    async fn holds_base(
        &self,
        request: Request<v1::RaftHoldsBaseRequest>,
    ) -> RpcResult<v1::RaftHoldsBaseResponse> {
        let (open, span) = self.open_target(request.get_ref().envelope.as_ref()).await?;
        open.raft.holds_base(request).instrument(span).await
    }

    async fn fetch_entries(
        &self,
        request: Request<v1::RaftFetchRequest>,
    ) -> RpcResult<v1::RaftFetchResponse> {
        let handle = self.target_copy(request.get_ref().envelope.as_ref());
        let open = handle.enter().await;
        let state = handle.state.borrow().clone();
        if let CopyState::Repairing(repair) = state {
            return repair.fetch_entries(request).await;
        }
        let open = open?;
        open.raft
            .fetch_entries(request)
            .instrument(handle.span.clone())
            .await
    }

    async fn meet(&self, request: Request<v1::RaftMeetRequest>) -> RpcResult<v1::RaftMeetResponse> {
        let handle = self.target_copy(request.get_ref().envelope.as_ref());
        let open = handle.enter().await;
        let state = handle.state.borrow().clone();
        if let CopyState::Repairing(repair) = state {
            return repair.meet(request).await;
        }
        let open = open?;
        if open.copy.journal().is_default() {
            self.host.note_caller(&open.copy, request.get_ref());
        }
        open.raft.meet(request).instrument(handle.span.clone()).await
    }
}

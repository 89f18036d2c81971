//! Implements the gRPC service `redoubt.v1.Raft`. The cluster id in a request's envelope chooses the journal.

use super::{Answer, Answers, Router};
use crate::raft::frames::Messages;
use crate::server::host::{CopyState, Slot};
use futures_util::stream::{self, StreamExt};
use redoubt_proto::v1;
use redoubt_proto::v1::raft_server::Raft;
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming};
use tracing::Instrument;

impl Router {
    pub(super) fn addressee(&self, envelope: Option<&v1::RaftEnvelope>) -> Arc<Slot> {
        self.0
            .of_cluster(envelope.map_or("", |envelope| &envelope.cluster_id))
    }

    /// Serves a stream of entries, whether gRPC or frames carry it. The first request chooses the journal.
    pub(in crate::server) async fn replicate(
        &self,
        mut requests: Messages<v1::RaftAppendRequest>,
    ) -> Result<Messages<v1::RaftAppendResponse>, Status> {
        let Some(first) = requests.next().await.transpose()? else {
            return Ok(stream::empty().boxed());
        };
        let copy = self.addressee(first.envelope.as_ref()).open()?;
        Ok(copy.while_open(copy.raft.replicate(first, requests)))
    }
}

#[tonic::async_trait]
impl Raft for Router {
    type AppendEntriesStream = Answers<v1::RaftAppendResponse>;

    async fn append_entries(
        &self,
        request: Request<Streaming<v1::RaftAppendRequest>>,
    ) -> Answer<Self::AppendEntriesStream> {
        let answers = self.replicate(request.into_inner().boxed()).await;
        answers.map(Response::new)
    }

    async fn vote(&self, request: Request<v1::RaftVoteRequest>) -> Answer<v1::RaftVoteResponse> {
        let slot = self.addressee(request.get_ref().envelope.as_ref());
        slot.open()?
            .raft
            .vote(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn pre_vote(&self, request: Request<v1::RaftVoteRequest>) -> Answer<v1::RaftVoteResponse> {
        let slot = self.addressee(request.get_ref().envelope.as_ref());
        slot.open()?
            .raft
            .pre_vote(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::RaftTransferRequest>,
    ) -> Answer<v1::RaftTransferResponse> {
        let slot = self.addressee(request.get_ref().envelope.as_ref());
        slot.open()?
            .raft
            .transfer_leader(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn read_index(
        &self,
        request: Request<v1::RaftReadIndexRequest>,
    ) -> Answer<v1::RaftReadIndexResponse> {
        let slot = self.addressee(request.get_ref().envelope.as_ref());
        slot.open()?
            .raft
            .read_index(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn current_vote(
        &self,
        request: Request<v1::RaftCurrentVoteRequest>,
    ) -> Answer<v1::RaftCurrentVoteResponse> {
        let slot = self.addressee(request.get_ref().envelope.as_ref());
        slot.open()?
            .raft
            .current_vote(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn install_snapshot(
        &self,
        request: Request<v1::RaftSnapshotRequest>,
    ) -> Answer<v1::RaftSnapshotResponse> {
        let slot = self.addressee(request.get_ref().envelope.as_ref());
        slot.open()?
            .raft
            .install_snapshot(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn holds_base(
        &self,
        request: Request<v1::RaftHoldsBaseRequest>,
    ) -> Answer<v1::RaftHoldsBaseResponse> {
        let slot = self.addressee(request.get_ref().envelope.as_ref());
        slot.open()?
            .raft
            .holds_base(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn fetch_entries(&self, request: Request<v1::RaftFetchRequest>) -> Answer<v1::RaftFetchResponse> {
        let slot = self.addressee(request.get_ref().envelope.as_ref());
        let state = slot.state.borrow().clone();
        if let CopyState::Repairing(repair) = state {
            return repair.fetch_entries(request).await;
        }
        slot.open()?
            .raft
            .fetch_entries(request)
            .instrument(slot.span.clone())
            .await
    }

    async fn meet(&self, request: Request<v1::RaftMeetRequest>) -> Answer<v1::RaftMeetResponse> {
        let slot = self.addressee(request.get_ref().envelope.as_ref());
        let state = slot.state.borrow().clone();
        if let CopyState::Repairing(repair) = state {
            return repair.meet(request).await;
        }
        slot.open()?
            .raft
            .meet(request)
            .instrument(slot.span.clone())
            .await
    }
}

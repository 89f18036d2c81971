//! Serves peers while a node repairs its log.

use super::KnownPeers;
use super::wire::{FetchError, fetch_response, to_grpc};
use crate::members::addresses::Caller;
use crate::raft::transport::envelope::check_envelope;
use crate::storage::Salvage;
use crate::{ResponseStream, RpcResult};
use redoubt_env::blocking::lock;
use redoubt_proto::closed;
use redoubt_proto::v1;
use redoubt_proto::v1::raft_server::Raft;
use redoubt_types::Unavailable;
use redoubt_types::limits::RAFT_BATCH_BYTES_MAX;
use std::sync::{Arc, Mutex, Weak};
use tonic::{Request, Response, Streaming};

/// The Raft service of a node under repair.
pub(crate) struct RepairService {
    pub(super) caller: Caller,
    pub(super) others: Arc<Mutex<KnownPeers>>,
    /// A weak reference, because a connection that outlives the repair must not keep the directory locked.
    pub(super) salvage: Weak<Mutex<Salvage>>,
}

impl RepairService {
    fn fetch(&self, request: &v1::RaftFetchRequest) -> Result<v1::RaftFetchResponse, FetchError> {
        let cluster = self.caller.cluster.to_string();
        check_envelope(request.envelope.as_ref(), &cluster, self.caller.me)?;
        let salvage = self
            .salvage
            .upgrade()
            .ok_or_else(|| "this peer is reopening its own log after a repair".to_owned())?;
        let salvage = salvage
            .try_lock()
            .map_err(|_| "this peer is busy repairing its own log".to_owned())?;
        let before = request.first.checked_sub(1).and_then(|i| salvage.log_id_at(i));
        let records = salvage
            .read(request.first, request.end, RAFT_BATCH_BYTES_MAX as u64)
            .map_err(|e| e.to_string())?;
        // The response does not name this node's last record. The peer would take that record as the end of this node's log. But this log
        // has gaps, so its true end may be missing.
        fetch_response(records, before, None, salvage.committed_end())
    }

    /// Returns this node's identity and the members that it knows. Nodes that are all under repair find each other this way.
    fn handle_meet(&self, request: &v1::RaftMeetRequest) -> Result<v1::RaftMeetResponse, String> {
        let to = request.envelope.as_ref().map_or(0, |e| e.to_node);
        let addressed = request.envelope.as_ref().map(|e| v1::RaftEnvelope {
            to_node: if to == 0 { self.caller.me.get() } else { to },
            ..e.clone()
        });
        let cluster = self.caller.cluster.to_string();
        check_envelope(addressed.as_ref(), &cluster, self.caller.me)?;
        let others = lock(&self.others).clone().into_iter();
        let members = others.map(|(id, peer)| peer.to_wire(id));
        Ok(self.caller.build_response(members.collect(), false))
    }
}

/// Refuses a request with the status of an unreachable node. During a repair, only `FetchEntries` and `Meet` are served.
fn unavailable<T>() -> RpcResult<T> {
    Err(closed::refusal(
        Unavailable::CopyRepairing,
        "this node is repairing its log",
    ))
}

#[tonic::async_trait]
impl Raft for RepairService {
    type AppendEntriesStream = ResponseStream<v1::RaftAppendResponse>;

    async fn append_entries(
        &self,
        _: Request<Streaming<v1::RaftAppendRequest>>,
    ) -> RpcResult<Self::AppendEntriesStream> {
        unavailable()
    }

    async fn vote(&self, _: Request<v1::RaftVoteRequest>) -> RpcResult<v1::RaftVoteResponse> {
        unavailable()
    }

    async fn pre_vote(&self, _: Request<v1::RaftVoteRequest>) -> RpcResult<v1::RaftVoteResponse> {
        unavailable()
    }

    async fn transfer_leader(
        &self,
        _: Request<v1::RaftTransferRequest>,
    ) -> RpcResult<v1::RaftTransferResponse> {
        unavailable()
    }

    async fn read_index(&self, _: Request<v1::RaftReadIndexRequest>) -> RpcResult<v1::RaftReadIndexResponse> {
        unavailable()
    }

    async fn current_vote(
        &self,
        _: Request<v1::RaftCurrentVoteRequest>,
    ) -> RpcResult<v1::RaftCurrentVoteResponse> {
        unavailable()
    }

    async fn fetch_entries(
        &self,
        request: Request<v1::RaftFetchRequest>,
    ) -> RpcResult<v1::RaftFetchResponse> {
        Ok(to_grpc(self.fetch(request.get_ref())))
    }

    async fn meet(&self, request: Request<v1::RaftMeetRequest>) -> RpcResult<v1::RaftMeetResponse> {
        let met = self.handle_meet(request.get_ref());
        Ok(Response::new(met.unwrap_or_else(|why| v1::RaftMeetResponse {
            refused: Some(why),
            ..Default::default()
        })))
    }

    async fn install_snapshot(
        &self,
        _: Request<v1::RaftSnapshotRequest>,
    ) -> RpcResult<v1::RaftSnapshotResponse> {
        unavailable()
    }

    async fn holds_base(&self, _: Request<v1::RaftHoldsBaseRequest>) -> RpcResult<v1::RaftHoldsBaseResponse> {
        unavailable()
    }
}

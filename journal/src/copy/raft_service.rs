//! Serves Raft's calls from peers. It refuses a request that names another cluster or node id (H6).

use crate::copy::JournalCopy;
use crate::raft::checkpoint::Checkpoint;
use crate::raft::consensus::RaftRole;
use crate::raft::disk_state::Condition;
use crate::raft::read_index::read_raft_state;
use crate::raft::state_machine::snapshot_of;
use crate::raft::types::{
    TypeConfig, Vote, entry_from_wire, log_id_from_wire, log_id_to_wire, vote_from_wire, vote_to_wire,
};
use crate::repair::wire::{FetchError, fetch_response, to_grpc};
use crate::{ResponseStream, RpcResult, value_and_refusal};
use futures_util::stream::{self, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest};
use prost::Message as _;
use redoubt_env::blocking::lock;
use redoubt_frames::Messages;
use redoubt_proto::v1;
use redoubt_proto::v1::raft_append_response::Kind;
use redoubt_proto::v1::raft_server::Raft;
use redoubt_types::limits::RAFT_BATCH_BYTES_MAX;
use std::sync::{Arc, Mutex};
use tonic::{Request, Response, Status, Streaming};

/// The gRPC service between nodes.
pub struct RaftService {
    copy: Arc<JournalCopy>,
}

impl RaftService {
    /// Returns the service of `copy`.
    pub fn new(copy: Arc<JournalCopy>) -> Self {
        RaftService { copy }
    }
}

fn append_refused(message: String) -> v1::RaftAppendResponse {
    v1::RaftAppendResponse {
        kind: Kind::Refused as i32,
        message,
        ..Default::default()
    }
}

fn append_response(result: AppendResult<TypeConfig>) -> v1::RaftAppendResponse {
    let (kind, matching, vote) = match result {
        Ok(id) => (Kind::Success, id, None),
        Err(AppendError::Conflict { log_id, .. }) => (Kind::Conflict, Some(log_id), None),
        Err(AppendError::HigherVote(vote)) => (Kind::HigherVote, None, Some(vote)),
    };
    v1::RaftAppendResponse {
        kind: kind as i32,
        matching: matching.as_ref().map(log_id_to_wire),
        vote: vote.as_ref().map(vote_to_wire),
        ..Default::default()
    }
}

fn required_vote(vote: Option<&v1::RaftVoteState>) -> Result<Vote, &'static str> {
    vote.map(vote_from_wire)
        .ok_or("a Raft request lacks `vote` (a bug)")
}

fn append_request(request: v1::RaftAppendRequest) -> Result<AppendEntriesRequest<TypeConfig>, String> {
    let vote = required_vote(request.vote.as_ref())?;
    let entries: Result<_, _> = request.entries.into_iter().map(entry_from_wire).collect();
    Ok(AppendEntriesRequest {
        vote,
        prev_log_id: request.previous.as_ref().map(log_id_from_wire),
        entries: entries.map_err(|e| e.to_string())?,
        leader_commit: request.committed.as_ref().map(log_id_from_wire),
    })
}

/// Converts a request to a node whose vote is `own`. openraft wants the vote of the leader that has ordered a transfer, but the request has only
/// a flag, as in every release. That leader's term precedes the candidate's, and a term has one leader. So the flag says as much as the vote.
fn vote_request(request: &v1::RaftVoteRequest, own: Vote) -> Result<VoteRequest<TypeConfig>, String> {
    let vote = required_vote(request.vote.as_ref())?;
    let last = request.last.as_ref().map(log_id_from_wire);
    let follows_that_leader = own.committed && vote.leader_id.term.checked_sub(1) == Some(own.leader_id.term);
    Ok(VoteRequest {
        leadership_transfer_from: (request.leadership_transfer && follows_that_leader).then_some(own),
        ..VoteRequest::new(vote, last)
    })
}

impl RaftService {
    /// Serves a stream of entries whose `first` request has been read.
    pub(crate) fn replicate(
        &self,
        first: v1::RaftAppendRequest,
        requests: Messages<v1::RaftAppendRequest>,
    ) -> Messages<v1::RaftAppendResponse> {
        let raft = match self.copy.consensus.raft_if_addressed(first.envelope.as_ref()) {
            Ok(raft) => raft,
            Err(why) => return stream::iter([Ok(append_refused(why))]).boxed(),
        };
        let process_nonce = first.life;
        // An unacceptable request ends the input. Its refusal follows the responses to the earlier requests.
        let refusal = Arc::new(Mutex::new(None));
        let (copy, refusal_slot) = (self.copy.clone(), refusal.clone());
        let accepted = stream::iter([Ok(first)])
            .chain(requests)
            .map(move |request: Result<_, Status>| {
                let request = request.map_err(|status| status.to_string())?;
                copy.consensus.raft_if_addressed(request.envelope.as_ref())?;
                // Refuse entries for which the disk has no space. Their append would wait in the storage, and would block every later
                // operation.
                if !request.entries.is_empty() && copy.condition() == Condition::Full {
                    let bytes = request.entries.iter().map(|e| e.encoded_len() as u64).sum();
                    if !copy.storage.has_emergency_space(bytes) {
                        return Err("this node's disk is full".to_owned());
                    }
                }
                append_request(request)
            });
        let input = accepted.scan((), move |(), request| {
            std::future::ready(match request {
                Ok(request) => Some(request),
                Err(why) => {
                    *lock(&refusal_slot) = Some(why);
                    None
                }
            })
        });
        let responses = raft.stream_append(input).map(|result| match result {
            Ok(response) => append_response(response),
            Err(fatal) => append_refused(fatal.to_string()),
        });
        let last = stream::once(async move { lock(&refusal).take() })
            .filter_map(async |why| why.map(append_refused));
        let copy = self.copy.clone();
        let responses = responses.chain(last).map(move |mut response| {
            if matches!(response.kind(), Kind::Success | Kind::Conflict) {
                copy.consensus
                    .addresses()
                    .record_leader_contact(copy.env().now(), process_nonce);
            }
            response.condition = copy.condition().to_wire() as i32;
            Ok(response)
        });
        responses.boxed()
    }

    /// Returns records of `first..end` for a peer that lacks them.
    async fn fetch(&self, first: u64, end: u64) -> Result<v1::RaftFetchResponse, FetchError> {
        let storage = &self.copy.storage;
        if storage.trimmed().is_some_and(|trimmed| first <= trimmed.index) {
            return Err(FetchError::Trimmed);
        }
        // Read the end of the committed log first, and the records second. In the other order, a record could be read and then replaced
        // before the commit, and the response would wrongly present it as committed.
        let committed_end = self.copy.progress().borrow().applied_end;
        let before = first.checked_sub(1).and_then(|i| storage.log_id_at(i));
        let records = self.copy.records(first, end, RAFT_BATCH_BYTES_MAX as u64).await;
        let last = storage.last_log_id();
        fetch_response(records.map_err(|e| e.to_string())?, before, last, committed_end)
    }

    async fn handle_vote(
        &self,
        request: v1::RaftVoteRequest,
        is_pre_vote: bool,
    ) -> Result<v1::RaftVoteResponse, String> {
        let raft = self.copy.consensus.raft_if_addressed(request.envelope.as_ref())?;
        let own = raft.metrics().borrow_watched().vote;
        let rpc = vote_request(&request, own)?;
        let response = if is_pre_vote {
            if let Some(denial) = self.copy.heartbeats.deny_pre_vote(&raft) {
                return Ok(denial);
            }
            raft.pre_vote(rpc).await
        } else {
            raft.vote(rpc).await
        };
        let response = response.map_err(|e| e.to_string())?;
        Ok(v1::RaftVoteResponse {
            vote: Some(vote_to_wire(&response.vote)),
            granted: response.vote_granted,
            last: response.last_log_id.as_ref().map(log_id_to_wire),
            refused: None,
        })
    }
}

fn or_vote_refused(result: Result<v1::RaftVoteResponse, String>) -> Response<v1::RaftVoteResponse> {
    Response::new(result.unwrap_or_else(|why| v1::RaftVoteResponse {
        refused: Some(why),
        ..Default::default()
    }))
}

#[tonic::async_trait]
impl Raft for RaftService {
    type AppendEntriesStream = ResponseStream<v1::RaftAppendResponse>;

    async fn append_entries(
        &self,
        request: Request<Streaming<v1::RaftAppendRequest>>,
    ) -> RpcResult<Self::AppendEntriesStream> {
        let mut requests = request.into_inner();
        let Some(first) = requests.message().await? else {
            return Ok(Response::new(stream::empty().boxed()));
        };
        Ok(Response::new(self.replicate(first, requests.boxed())))
    }

    async fn vote(&self, request: Request<v1::RaftVoteRequest>) -> RpcResult<v1::RaftVoteResponse> {
        let response = self.handle_vote(request.into_inner(), false).await;
        Ok(or_vote_refused(response))
    }

    async fn pre_vote(&self, request: Request<v1::RaftVoteRequest>) -> RpcResult<v1::RaftVoteResponse> {
        let response = self.handle_vote(request.into_inner(), true).await;
        Ok(or_vote_refused(response))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::RaftTransferRequest>,
    ) -> RpcResult<v1::RaftTransferResponse> {
        let request = request.into_inner();
        let result = async {
            let raft = self.copy.consensus.raft_if_addressed(request.envelope.as_ref())?;
            let from = request.from_leader.as_ref().map(vote_from_wire);
            let from = from.ok_or("a Raft request lacks `from_leader` (a bug)")?;
            let last = request.last.as_ref().map(log_id_from_wire);
            let transfer = TransferLeaderRequest::new(from, request.to, last);
            let response = raft.handle_transfer_leader(transfer).await;
            response.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
        };
        Ok(Response::new(v1::RaftTransferResponse {
            refused: result.await.err(),
        }))
    }

    async fn read_index(
        &self,
        request: Request<v1::RaftReadIndexRequest>,
    ) -> RpcResult<v1::RaftReadIndexResponse> {
        let result = async {
            let request = request.into_inner();
            self.copy.consensus.raft_if_addressed(request.envelope.as_ref())?;
            let read = if request.whole_log {
                self.copy.reads.whole_log_as_leader().await
            } else {
                self.copy.reads.read_index_as_leader().await
            };
            read.map_err(|e| e.to_string())
        };
        let (read, refused) = value_and_refusal(result.await.map(|id| log_id_to_wire(&id)));
        Ok(Response::new(v1::RaftReadIndexResponse { read, refused }))
    }

    async fn fetch_entries(
        &self,
        request: Request<v1::RaftFetchRequest>,
    ) -> RpcResult<v1::RaftFetchResponse> {
        let request = request.into_inner();
        let result = async {
            self.copy.consensus.raft_if_addressed(request.envelope.as_ref())?;
            self.fetch(request.first, request.end).await
        };
        Ok(to_grpc(result.await))
    }

    async fn current_vote(
        &self,
        request: Request<v1::RaftCurrentVoteRequest>,
    ) -> RpcResult<v1::RaftCurrentVoteResponse> {
        let result = async {
            let envelope = request.into_inner().envelope;
            let raft = self.copy.consensus.raft_if_addressed(envelope.as_ref())?;
            read_raft_state(&raft, |state| *state.vote_ref()).await
        };
        let (vote, refused) = value_and_refusal(result.await.map(|vote| vote_to_wire(&vote)));
        Ok(Response::new(v1::RaftCurrentVoteResponse { vote, refused }))
    }

    async fn holds_base(
        &self,
        request: Request<v1::RaftHoldsBaseRequest>,
    ) -> RpcResult<v1::RaftHoldsBaseResponse> {
        let request = request.into_inner();
        let result = async {
            self.copy.consensus.raft_if_addressed(request.envelope.as_ref())?;
            let base = request
                .base
                .as_ref()
                .ok_or("a Raft request lacks `base` (a bug)")?;
            let base = redoubt_proto::base_from(base).map_err(|e| e.to_string())?;
            let vouched = match request.adopts {
                true => self.copy.vouch_for_first(&base),
                false => self.copy.vouch_for(&base).await,
            };
            vouched.map_err(|e| e.to_string())?;
            // The leader makes a learner a voter only once it vouches. The member that it replaces may then go.
            match self.copy.consensus.role() == RaftRole::Learner
                && !request.adopts
                && !self.copy.history.is_complete()
            {
                true => Err("this node still fetches the earlier bases, which restores need".to_owned()),
                false => Ok(()),
            }
        };
        Ok(Response::new(v1::RaftHoldsBaseResponse {
            refused: result.await.err(),
        }))
    }

    async fn meet(&self, request: Request<v1::RaftMeetRequest>) -> RpcResult<v1::RaftMeetResponse> {
        let met = self.copy.addresses.handle_meet(request.into_inner()).await;
        Ok(Response::new(met.unwrap_or_else(|why| v1::RaftMeetResponse {
            refused: Some(why),
            ..Default::default()
        })))
    }

    async fn install_snapshot(
        &self,
        request: Request<v1::RaftSnapshotRequest>,
    ) -> RpcResult<v1::RaftSnapshotResponse> {
        let request = request.into_inner();
        let result = async {
            let raft = self.copy.consensus.raft_if_addressed(request.envelope.as_ref())?;
            let vote = required_vote(request.vote.as_ref())?;
            let state = Checkpoint::decode(&request.state)
                .ok_or("this node can't decode the leader's snapshot; the leader may run a newer release")?;
            let at = state.admission_state.tail;
            let installed = raft
                .install_full_snapshot(vote, snapshot_of(Arc::new(state)))
                .await;
            let installed = installed.map_err(|fatal| fatal.to_string())?;
            tracing::info!(
                at = at.get(),
                "this node skips ahead to the start of the leader's log, because the leader has trimmed the entries that this node lacked"
            );
            Ok::<_, String>(installed.vote)
        };
        let (vote, refused) = value_and_refusal(result.await.map(|vote| vote_to_wire(&vote)));
        Ok(Response::new(v1::RaftSnapshotResponse { vote, refused }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::new_vote;

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_leader_that_has_ordered_it() {
        let orderer = |leadership_transfer, own| {
            let request = v1::RaftVoteRequest {
                vote: Some(vote_to_wire(&new_vote(8, 2, false))),
                leadership_transfer,
                ..Default::default()
            };
            vote_request(&request, own).unwrap().leadership_transfer_from
        };
        assert_eq!(orderer(true, new_vote(7, 1, true)), Some(new_vote(7, 1, true)));
        assert_eq!(orderer(false, new_vote(7, 1, true)), None);
        assert_eq!(orderer(true, new_vote(7, 1, false)), None);
        assert_eq!(orderer(true, new_vote(8, 3, true)), None);
    }
}

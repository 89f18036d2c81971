//! Makes Raft's calls to peers. Every request names the cluster and both node ids (H6).

use super::batching::{FollowerBatching, PAUSE};
use super::coalesce::coalesced;
use super::connections::Peers;
use super::envelope::{call_within, envelope};
use super::split_stream::send_as_split_stream;
use crate::raft::address_table::Addresses;
use crate::raft::checkpoint::Checkpoint;
use crate::raft::disk_state::{Condition, Conditions};
use crate::raft::followers::Followers;
use crate::raft::restraint::Restraint;
use crate::raft::state_machine::{Progress, Snapshot};
use crate::raft::types::{
    Peer, TypeConfig, Vote, entry_to_wire, log_id_from_wire, log_id_to_wire, vote_from_wire, vote_to_wire,
};
use futures_util::stream::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use redoubt_env::blocking::lock;
use redoubt_env::{Env, backoff};
use redoubt_proto::v1;
use redoubt_proto::v1::raft_append_response::Kind;
use redoubt_proto::v1::raft_client::RaftClient;
use redoubt_types::{ClusterId, NodeId};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tonic::transport::Channel;

type PeerResult<T> = Result<T, RPCError<TypeConfig>>;

/// Makes connections to peers.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) env: Env,
    pub(crate) cluster: ClusterId,
    pub(crate) me: NodeId,
    pub(crate) conditions: Conditions,
    pub(crate) addresses: Addresses,
    /// A random number that identifies this process.
    pub(crate) process_nonce: u64,
    pub(crate) peers: Peers,
    /// Whether the journal is a named journal, and not the journal `default`. Named journals share their connections
    /// (`transport/split_stream.rs`).
    pub(crate) is_named: bool,
    pub(crate) progress: watch::Receiver<Progress>,
    pub(crate) followers: Arc<Mutex<Followers>>,
    pub(crate) restraint: Restraint,
}

/// The connection to one peer.
pub(crate) struct Connection {
    network: Network,
    envelope: v1::RaftEnvelope,
    /// The peer's address when openraft created this connection. openraft keeps the connection even after the peer has moved.
    address: String,
    /// The dedicated connection of the journal `default`, and its address.
    dedicated: Option<(String, RaftClient<Channel>)>,
    target: u64,
    /// This node's term when openraft created this connection.
    term: u64,
    /// How many consecutive attempts to open a stream got no response.
    failures: Arc<AtomicU32>,
    /// Whether this connection pauses after a failed attempt.
    pauses_after_failure: bool,
}

/// The pause after a first failed attempt. It doubles with each further failure. openraft alone would retry an unreachable peer without a
/// pause.
const STREAM_PAUSE_MIN: Duration = Duration::from_millis(10);
/// The longest pause between attempts. When a peer comes back, this limits how long the pause delays the next attempt.
const STREAM_PAUSE_MAX: Duration = Duration::from_millis(50);
/// openraft's own backoff before it opens another stream. It is added to the pause after a failed attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// The longest backoff that openraft uses for a named journal. Such a long backoff does not delay a peer that comes back. Named journals
/// share their heartbeats, and the backoff ends as soon as the peer responds to a heartbeat.
const NAMED_BACKOFF_MAX: Duration = Duration::from_secs(2);

/// How long a peer may take for a request that it must write to a slow disk: a vote or a snapshot.
const SAVE_DEADLINE: Duration = Duration::from_secs(10);

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &Peer) -> Connection {
        Connection {
            network: self.clone(),
            envelope: envelope(self.cluster, self.me, target),
            address: node.address.clone(),
            dedicated: None,
            target,
            term: self.restraint.term(),
            failures: Arc::default(),
            pauses_after_failure: true,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Peer) -> Connection {
        // Heartbeats have their own interval, so they need no pause.
        Connection {
            pauses_after_failure: false,
            ..self.new_client(target, node).await
        }
    }
}

fn unreachable(status: tonic::Status) -> RPCError<TypeConfig> {
    match status.code() {
        tonic::Code::Unavailable => RPCError::Unreachable(Unreachable::new(&status)),
        _ => RPCError::Network(NetworkError::new(&status)),
    }
}

fn malformed(detail: &str) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&AnyError::error(format!(
        "another node's Raft answer is malformed (a bug or a version mismatch): {detail}"
    ))))
}

fn refused(message: String) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(message)))
}

fn append_to_wire(
    envelope: &v1::RaftEnvelope,
    process_nonce: u64,
    rpc: &AppendEntriesRequest<TypeConfig>,
) -> v1::RaftAppendRequest {
    v1::RaftAppendRequest {
        envelope: Some(envelope.clone()),
        vote: Some(vote_to_wire(&rpc.vote)),
        previous: rpc.prev_log_id.as_ref().map(log_id_to_wire),
        entries: rpc.entries.iter().map(entry_to_wire).collect(),
        committed: rpc.leader_commit.as_ref().map(log_id_to_wire),
        life: process_nonce,
    }
}

fn higher_vote(r: &v1::RaftAppendResponse) -> PeerResult<Vote> {
    let vote = r.vote.as_ref().map(vote_from_wire);
    vote.ok_or_else(|| malformed("it reports a newer election, but omits the vote"))
}

fn stream_result(r: v1::RaftAppendResponse) -> PeerResult<AppendResult<TypeConfig>> {
    let matching = r.matching.as_ref().map(log_id_from_wire);
    Ok(match r.kind() {
        Kind::Success | Kind::Partial => Ok(matching),
        Kind::Conflict => match matching {
            Some(log_id) => Err(AppendError::Conflict { log_id, hint: None }),
            None => return Err(malformed("it says that the logs differ, but not at which entry")),
        },
        Kind::HigherVote => Err(AppendError::HigherVote(higher_vote(&r)?)),
        Kind::Refused => return Err(refused(r.message)),
        Kind::Unspecified => return Err(malformed("the response's kind is not set")),
    })
}

impl Connection {
    async fn call_with_deadline<T>(
        &self,
        action: RPCTypes,
        limit: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> PeerResult<T> {
        match self.network.env.timeout(limit, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(unreachable(status)),
            Err(_) => Err(RPCError::Timeout(Timeout {
                action,
                id: self.network.me.get(),
                target: self.target,
                timeout: limit,
            })),
        }
    }

    /// Prepares another attempt to open a stream. After a failure, it pauses and drops the old connection. The pause grows with each
    /// failure.
    ///
    /// Data that was sent on abandoned streams still counts against the connection's flow-control window. So the old connection might never
    /// be able to send to a follower that comes back.
    async fn prepare_retry(&mut self) {
        let failures = self.failures.load(Ordering::Relaxed);
        if failures > 0 {
            let pause = backoff(STREAM_PAUSE_MIN, STREAM_PAUSE_MAX, failures - 1);
            if self.pauses_after_failure {
                self.network.env.sleep(pause).await;
            }
            self.dedicated = None;
        }
    }

    /// Returns a client for the peer's current address.
    fn client(&mut self) -> RaftClient<Channel> {
        let Network { addresses, peers, .. } = &self.network;
        let address = lock(addresses).address_of(self.target, &self.address);
        if self.network.is_named {
            return peers.shared_client(&address);
        }
        self.dedicated
            .take_if(|(connected_address, _)| *connected_address != address);
        let connect = || (address.clone(), peers.dedicated_client(&address));
        self.dedicated.get_or_insert_with(connect).1.clone()
    }

    fn vote_request(&self, rpc: &VoteRequest<TypeConfig>) -> v1::RaftVoteRequest {
        v1::RaftVoteRequest {
            envelope: Some(self.envelope.clone()),
            vote: Some(vote_to_wire(&rpc.vote)),
            last: rpc.last_log_id.as_ref().map(log_id_to_wire),
            leadership_transfer: rpc.leadership_transfer_from.is_some(),
        }
    }
}

fn vote_response(r: v1::RaftVoteResponse) -> PeerResult<VoteResponse<TypeConfig>> {
    if let Some(why) = r.refused {
        return Err(refused(why));
    }
    let vote = r.vote.as_ref().map(vote_from_wire);
    let vote = vote.ok_or_else(|| malformed("the response includes no vote"))?;
    let last = r.last.as_ref().map(log_id_from_wire);
    Ok(VoteResponse::new(vote, last, r.granted))
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = Arc<Checkpoint>;

    /// openraft calls this only from its own `stream_append`, which this type replaces.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> PeerResult<AppendResult<TypeConfig>> {
        let mut results = self
            .stream_append(futures_util::stream::iter([rpc]), option)
            .await?;
        let result = results.next().await;
        result.unwrap_or_else(|| Err(malformed("the stream has ended without a response")))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, PeerResult<AppendResult<TypeConfig>>>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            self.prepare_retry().await;
            self.network.restraint.end_of_silence().await;
            // This attempt counts as failed until the first response.
            let failures = Arc::clone(&self.failures);
            failures.fetch_add(1, Ordering::Relaxed);
            let (network, envelope) = (self.network.clone(), self.envelope.clone());
            // Don't delay requests to batch them for a named journal. The followers of such a journal stand for election in a fixed order.
            // If batching made the first follower lag, that follower would lose its election and delay the next candidate.
            let pause = if network.is_named { Duration::ZERO } else { PAUSE };
            let (mut batching, env) = (FollowerBatching::default(), network.env);
            let requests = batching
                .batch_requests(env.clone(), pause, coalesced(env.clone(), input))
                .map(move |rpc| append_to_wire(&envelope, network.process_nonce, &rpc))
                .boxed();
            let (target, listed_address) = (self.target, self.address.clone());
            let address = move || lock(&network.addresses).address_of(target, &listed_address);
            let responses = if network.is_named {
                send_as_split_stream(env.clone(), network.peers, address, requests).boxed()
            } else {
                network
                    .peers
                    .probe_then_replicate(self.client(), address(), requests)
            };
            let (conditions, progress, followers) = (network.conditions, network.progress, network.followers);
            // Only an acknowledgement from before a request proves that the follower has lost the entry at which that request conflicts.
            let term = self.term;
            let mut acknowledged_end = lock(&followers).acknowledged_end(term, target);
            let results = responses.map(move |response| match response {
                Ok(response) => {
                    let condition = Condition::from_wire(response.condition);
                    let result = stream_result(response);
                    if result.is_ok() {
                        conditions.disks().record_report(target, condition, env.now());
                        failures.store(0, Ordering::Relaxed);
                    }
                    match &result {
                        Ok(Ok(Some(matched))) => {
                            acknowledged_end = acknowledged_end.max(matched.index + 1);
                            lock(&followers).record_acknowledgement(term, target, acknowledged_end);
                            batching.record_response(*matched, progress.borrow().applied_end);
                        }
                        Ok(Err(AppendError::Conflict { log_id, .. })) if log_id.index < acknowledged_end => {
                            lock(&followers).record_revert(target);
                            failures.fetch_add(1, Ordering::Relaxed);
                            return Err(refused(
                                "the node lacks entries that it has acknowledged".to_owned(),
                            ));
                        }
                        _ => {}
                    }
                    result
                }
                Err(status) => {
                    failures.fetch_add(1, Ordering::Relaxed);
                    Err(unreachable(status))
                }
            });
            Ok(Box::pin(results) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> PeerResult<VoteResponse<TypeConfig>> {
        let mut client = self.client();
        let call = client.vote(self.vote_request(&rpc));
        let response = self.call_with_deadline(RPCTypes::Vote, SAVE_DEADLINE, call);
        vote_response(response.await?)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> PeerResult<VoteResponse<TypeConfig>> {
        if !self.network.restraint.may_stand() {
            return Err(refused("this node waits longer for a leader".to_owned()));
        }
        let mut client = self.client();
        let call = client.pre_vote(self.vote_request(&rpc));
        let response = self.call_with_deadline(RPCTypes::Vote, option.hard_ttl(), call);
        vote_response(response.await?)
    }

    fn backoff(&self) -> Option<Backoff> {
        let max = if self.network.is_named {
            NAMED_BACKOFF_MAX
        } else {
            BACKOFF_MIN
        };
        let pauses = std::iter::successors(Some(BACKOFF_MIN), move |pause| Some(max.min(*pause * 2)));
        Some(Backoff::new(pauses))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let request = v1::RaftSnapshotRequest {
            envelope: Some(self.envelope.clone()),
            vote: Some(vote_to_wire(&vote)),
            state: snapshot.snapshot.encode().into(),
        };
        self.network.restraint.end_of_silence().await;
        let mut client = self.client();
        let call = client.install_snapshot(request);
        let response = call_within(&self.network.env, SAVE_DEADLINE, call).await;
        let failed = |why: String| StreamingError::Unreachable(Unreachable::new(&AnyError::error(why)));
        let response = response.map_err(failed)?.into_inner();
        match (response.refused, &response.vote) {
            (None, Some(vote)) => Ok(SnapshotResponse::new(vote_from_wire(vote))),
            (refused, _) => Err(failed(
                refused.unwrap_or_else(|| "the node sent an empty response".to_owned()),
            )),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> PeerResult<TransferLeaderResponse<TypeConfig>> {
        let request = v1::RaftTransferRequest {
            envelope: Some(self.envelope.clone()),
            from_leader: Some(vote_to_wire(req.from_leader())),
            to: *req.to_node_id(),
            last: req.last_log_id().map(log_id_to_wire),
        };
        let mut client = self.client();
        let call = client.transfer_leader(request);
        let deadline = option.hard_ttl() + self.network.restraint.patience();
        let response = self.call_with_deadline(RPCTypes::TransferLeader, deadline, call);
        match response.await?.refused {
            None => Ok(Ok(())),
            Some(why) => Err(refused(why)),
        }
    }
}

//! Makes the calls to peers that Redoubt needs in addition to openraft's own calls.

use super::connections::channel;
use super::envelope::{call_within, describe_status, envelope};
use crate::raft::consensus::Consensus;
use crate::raft::types::{Peer, Vote, has_joint_majority, vote_from_wire};
use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::async_runtime::WatchReceiver;
use redoubt_proto::v1;
use redoubt_proto::v1::raft_progress_client::RaftProgressClient;
use redoubt_types::limits::{LINK_PROBE_BYTES, RPC_DEADLINE};
use redoubt_types::{Base, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;
use tonic::Response;
use tonic::transport::Channel;

/// An echo must end well before the request that has asked for it.
const ECHO_DEADLINE: Duration = Duration::from_secs(1);

/// These methods call the other members on behalf of this node's copy of the journal.
impl Consensus {
    pub(crate) fn envelope_to(&self, node: u64) -> Option<v1::RaftEnvelope> {
        let identity = self.identity();
        let seed = identity.cluster.as_ref()?;
        Some(envelope(seed.cluster, identity.node, node))
    }

    /// Asks a peer for its current vote.
    pub(crate) async fn vote_of(&self, id: u64, peer: &Peer) -> Result<Vote, String> {
        let request = v1::RaftCurrentVoteRequest {
            envelope: self.envelope_to(id),
        };
        let mut client = self.peers.shared_client(&self.address_of(id, peer));
        let response = client.current_vote(request).await.map(Response::into_inner);
        let failed = |why: &str| format!("({}: {why})", peer.name);
        let response = response.map_err(|status| failed(&describe_status(&status)))?;
        match (&response.vote, response.refused.as_deref()) {
            (Some(vote), _) => Ok(vote_from_wire(vote)),
            (None, why) => Err(failed(why.unwrap_or("the node sent an empty response"))),
        }
    }

    /// Checks that a peer responds in time. The error names the peer and the cause.
    pub(crate) async fn check_responds(&self, id: u64, peer: &Peer) -> Result<(), String> {
        match self.env.timeout(RPC_DEADLINE, self.vote_of(id, peer)).await {
            Ok(vote) => vote.map(drop),
            Err(elapsed) => Err(format!("({}: {elapsed})", peer.name)),
        }
    }

    fn progress_client(&self, id: u64) -> Option<RaftProgressClient<Channel>> {
        let (_, peer) = self.other_members().find(|(member, _)| member.get() == id)?;
        Some(RaftProgressClient::new(self.peers.channel(&peer.address)))
    }

    /// Sends large packets to the other members. Returns whether they reach a quorum, and the members that have not answered. Without
    /// `tests_all`, it waits only for a quorum. Each test has its own connection, because a dropped packet blocks a connection.
    pub(crate) async fn test_links(&self, tests_all: bool) -> (bool, Vec<u64>) {
        let Ok(raft) = self.raft() else {
            return (false, Vec::new());
        };
        let stored = raft.metrics().borrow_watched().membership_config.clone();
        let echo = |(id, peer): (NodeId, Peer)| async move {
            let request = v1::RaftEchoRequest {
                padding: vec![0; LINK_PROBE_BYTES].into(),
            };
            let mut client = RaftProgressClient::new(channel(&self.env, &peer.address));
            let answer = self.env.timeout(ECHO_DEADLINE, client.echo(request)).await.ok()?;
            answer.is_ok().then_some(id.get())
        };
        let mut echoes = FuturesUnordered::from_iter(self.other_members().map(echo));
        let mut reached = BTreeSet::from([self.identity().node.get()]);
        let configs = stored.membership().get_joint_config();
        let is_quorum = |reached: &BTreeSet<u64>| has_joint_majority(configs, |id| reached.contains(&id));
        while (tests_all || !is_quorum(&reached))
            && let Some(answer) = echoes.next().await
        {
            reached.extend(answer);
        }
        let unreached = stored.voter_ids().filter(|id| tests_all && !reached.contains(id));
        (is_quorum(&reached), unreached.collect())
    }

    /// Asks a follower whether it could work as the leader.
    pub(crate) async fn ask_can_lead(
        &self,
        id: u64,
        tests_all_links: bool,
    ) -> Option<v1::RaftCanLeadResponse> {
        let (mut client, mut request) = (self.progress_client(id)?, v1::RaftCanLeadRequest::default());
        (request.envelope, request.tests_all_links) = (self.envelope_to(id), tests_all_links);
        let answer = self.env.timeout(RPC_DEADLINE, client.can_lead(request)).await;
        Some(answer.ok()?.ok()?.into_inner())
    }

    /// Tells a follower that its disk was reverted. Each heartbeat shows the revert again, so a failure needs no retry.
    pub(crate) async fn mark_reverted(&self, id: u64) {
        let Some(mut client) = self.progress_client(id) else {
            return;
        };
        let request = v1::RaftMarkRevertedRequest {
            envelope: self.envelope_to(id),
        };
        drop(call_within(&self.env, RPC_DEADLINE, client.mark_reverted(request)).await);
    }

    /// Asks a peer to confirm that it holds `base`, and that its log agrees with the base.
    ///
    /// `adopts` means that `base` is the dataset of a running server, and that the journal will begin with this base. No log exists for the
    /// time before such a base, so the peer checks only that it holds the base.
    pub(crate) async fn ask_peer_to_verify_base(
        &self,
        id: NodeId,
        address: &str,
        base: &Base,
        adopts: bool,
    ) -> Result<(), String> {
        let request = v1::RaftHoldsBaseRequest {
            envelope: self.envelope_to(id.get()),
            base: Some(redoubt_proto::base(base)),
            adopts,
        };
        let mut peer = self.peers.shared_client(address);
        let response = call_within(&self.env, RPC_DEADLINE, peer.holds_base(request)).await?;
        response.into_inner().refused.map_or(Ok(()), Err)
    }
}

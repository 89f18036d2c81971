//! Answers a client that confirms the journal's tail.
//!
//! The proof is that of [`super::read_index`], but the client collects the votes instead of the leader, which saves a round trip. Each
//! node reports its term. The leader adds its voters, and the journal's state after its commit index. A client that can't reach the leader
//! and a majority lets one node do all the work.

use super::ProposeError;
use super::read_index::{QuorumReads, read_raft_state};
use openraft::async_runtime::WatchReceiver;
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_proto::v1;
use std::collections::BTreeSet;

impl QuorumReads {
    /// Returns this node's part of the proof. With `is_delegated`, the node gets the whole proof itself.
    ///
    /// # Errors
    /// When Raft does not run, the journal has not begun, or no quorum confirms a delegated request.
    pub(crate) async fn confirm_tail(
        &self,
        is_delegated: bool,
    ) -> Result<v1::ConfirmTailResponse, ProposeError> {
        let cluster = self
            .consensus
            .public_cluster()
            .ok_or(ProposeError::NotBootstrapped)?;
        let me = self.consensus.identity().node.get();
        let mut response = v1::ConfirmTailResponse {
            cluster_id: cluster.to_string(),
            node_id: me,
            ..Default::default()
        };
        let is_unconfirmed = planted::on("h33_tail_is_unconfirmed");
        if is_delegated || is_unconfirmed {
            if !is_unconfirmed {
                self.confirm_before_next_election().await?;
            }
            (response.position, response.is_confirmed) = (Some(self.position(&[])?), true);
            return Ok(response);
        }
        let raft = self.consensus.raft()?;
        let noted = read_raft_state(&raft, move |state| {
            let vote = state.vote_ref();
            let (term, leads) = (
                vote.leader_id.term,
                vote.committed && vote.leader_id.voted_for == me,
            );
            let committed = state.cluster_committed().copied();
            let committed = committed.filter(|id| leads && id.leader_id.term == term);
            let voters = state.membership_state.effective().membership().get_joint_config();
            (term, committed.map(|id| (id, voters.clone())))
        });
        let (term, led) = noted.await.map_err(ProposeError::NotReady)?;
        response.term = term;
        if let Some((committed, voters)) = led {
            self.catch_up(std::future::ready(Ok(committed))).await?;
            response.position = Some(self.position(&voters)?);
        }
        Ok(response)
    }

    /// Like [`QuorumReads::confirm`], but gives up when this node's vote changes. The client sends no other request meanwhile, so a wait
    /// for a hung leader must end when another node takes over.
    async fn confirm_before_next_election(&self) -> Result<(), ProposeError> {
        let mut metrics = self.consensus.raft()?.server_metrics();
        let vote = metrics.borrow_watched().vote;
        tokio::select! {
            biased; // a confirmation is valid even if an election follows it
            confirmed = self.confirm() => confirmed,
            _ = metrics.wait_until(move |now| now.vote != vote) => {
                Err(ProposeError::NotReady("a new election took place during the request".into()))
            }
        }
    }

    /// Returns the applied state. All values come from one lock, so they belong to the same log entry.
    fn position(&self, voters: &[BTreeSet<u64>]) -> Result<v1::LeaderPosition, ProposeError> {
        let mut position = v1::LeaderPosition::default();
        for ids in voters {
            let mut set = v1::VoterSet::default();
            set.node_ids.extend(ids);
            position.voters.push(set);
        }
        let state = self.consensus.state();
        // The other region may have acknowledged later writes (R8).
        if let Some(why) = lock(&self.consensus.link)
            .role_for_clients(state.admission.region())
            .why_read_only()
        {
            return Err(ProposeError::NotReady(why.to_owned()));
        }
        let lineage = state.admission.lineage().ok_or_else(|| {
            ProposeError::NotReady("this node has not applied the journal's first entry yet".into())
        })?;
        position.tail = state.admission.position().tail.get();
        position.replid = lineage.last().replid.to_string();
        position.is_first_replid = lineage.len() == 1;
        position.settings_revision = state.settings.revision();
        position.shard_revision = state.shard.revision;
        Ok(position)
    }
}

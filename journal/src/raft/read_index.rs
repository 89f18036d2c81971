//! Confirms with a quorum that this node still leads, so that its commit index covers every write that was already acknowledged.
//!
//! The leader first notes its commit index, and then asks every voter for its current vote. A leader of a later term needs a majority's
//! votes in that term before it commits anything. Suppose that the asking leader has term 7, and a majority reports votes of term 7 or
//! earlier. Then no later leader had committed anything when the request began. So the noted index covers all writes that were acknowledged
//! up to that moment (Ongaro's dissertation, section 6.4). It would be equally correct to note the index after the responses arrive.
//!
//! Before it notes the index, the leader must have committed an entry of its own term. Until then, its commit index may be lower than that
//! of an earlier leader, and miss writes that the earlier leader acknowledged.
//!
//! openraft's `get_read_log_id` is not used, because it counts responses on the replication stream. That stream combines requests
//! (`transport/coalesce.rs`), so a response does not show which request it answers. A response to a request from before the read could count
//! a voter that has since followed another leader (H8).

use super::ProposeError;
use super::consensus::{Consensus, Raft, RaftRole};
use super::types::{LogId, TypeConfig, Vote, has_joint_majority, log_id_from_wire};
use crate::admission::Refused;
use crate::storage::Storage;
use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::RaftState;
use openraft::async_runtime::WatchReceiver;
use redoubt_env::{Env, planted};
use redoubt_proto::v1;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{Epoch, HolderId};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::oneshot;
use tonic::Response;

/// A leader's request for confirmation, and the voters that have confirmed so far.
#[derive(Debug)]
struct QuorumCheck {
    term: u64,
    /// The voters. There are two sets while the membership changes, and each needs a majority.
    configs: Vec<BTreeSet<u64>>,
    confirmed_by: BTreeSet<u64>,
}

impl QuorumCheck {
    fn new(term: u64, configs: Vec<BTreeSet<u64>>) -> Self {
        QuorumCheck {
            term,
            configs,
            confirmed_by: BTreeSet::new(),
        }
    }

    /// Records the current `vote` of `node`. Returns whether a quorum has confirmed.
    fn record_vote(&mut self, node: u64, vote: &Vote) -> bool {
        if vote.leader_id.term <= self.term || planted::on("h08_any_vote_vouches") {
            self.confirmed_by.insert(node);
        }
        has_joint_majority(&self.configs, |id| self.confirmed_by.contains(&id))
    }
}

/// Runs `read` on Raft's internal state, after all earlier requests to Raft.
///
/// openraft's `with_raft_state` does the same, but logs an error if the caller no longer waits for the result. That case is normal here: a
/// leader drops the remaining requests once it has its quorum.
///
/// # Errors
/// When Raft has ended.
pub(crate) async fn read_raft_state<T: Send + 'static>(
    raft: &Raft,
    read: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
) -> Result<T, String> {
    let (sender, receiver) = oneshot::channel();
    let request = raft.external_request(move |state| {
        let _left = sender.send(read(state));
    });
    request.await.map_err(|fatal| fatal.to_string())?;
    receiver
        .await
        .map_err(|_| "Raft has stopped on this node".to_owned())
}

/// Confirms with a quorum that this node has applied every acknowledged entry.
pub(crate) struct QuorumReads {
    pub(crate) env: Env,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) storage: Storage,
}

impl QuorumReads {
    /// Waits until this node has applied everything that was acknowledged before the call. The leader confirms that position with a quorum.
    ///
    /// # Errors
    /// When no quorum confirms within [`RPC_DEADLINE`].
    pub(crate) async fn confirm(&self) -> Result<(), ProposeError> {
        let read = async {
            if self.consensus.raft()?.is_leader() {
                self.read_index_as_leader().await
            } else {
                self.read_index_of_leader().await
            }
        };
        self.catch_up(read).await
    }

    /// Checks that `holder` was still the writer of `epoch` when this call began. Only the leader can check that.
    ///
    /// The check takes one round trip to a quorum:
    ///
    /// 1. The leader notes its commit index.
    /// 2. A majority confirms that no other node has led since.
    /// 3. The leader applies the log up to the noted index.
    /// 4. The leader looks up the writer.
    ///
    /// The log up to the noted index includes every epoch that was granted before the call. So if step 4 finds this writer, no later writer
    /// acknowledged anything before the call. A lookup before step 2, or on a former leader, would prove nothing, since the other nodes'
    /// logs may hold a newer epoch.
    ///
    /// If a new epoch is granted during the call, step 4 may already see it and refuse `holder`. That refusal is correct, because `holder`
    /// is no longer the writer.
    ///
    /// # Errors
    /// The outer error: this node does not lead, or no quorum confirms within [`RPC_DEADLINE`]. The inner error: another epoch was granted,
    /// or this one was released.
    pub(crate) async fn confirm_writer(
        &self,
        epoch: Epoch,
        holder: HolderId,
    ) -> Result<Result<(), Refused>, ProposeError> {
        if !planted::on("h14_leader_vouches_alone") {
            self.catch_up(self.read_index_as_leader()).await?;
        }
        Ok(self.consensus.state().admission.writes(epoch, holder))
    }

    /// Waits until this node has applied its whole log, including the proposals that are not committed yet.
    ///
    /// # Errors
    /// When that takes longer than [`RPC_DEADLINE`].
    pub(crate) async fn apply_whole_log(&self) -> Result<(), ProposeError> {
        let last = self.consensus.raft()?.metrics().borrow_watched().last_log_index;
        let applied = self
            .env
            .timeout(RPC_DEADLINE, self.applied(last.unwrap_or_default()));
        let late = |e| ProposeError::NotReady(format!("an earlier request is not committed yet: {e}"));
        applied.await.map_err(late)?
    }

    /// Waits for the log id that `read` returns, and until this node has applied that entry. Both together get [`RPC_DEADLINE`].
    pub(super) async fn catch_up(
        &self,
        read: impl Future<Output = Result<LogId, ProposeError>>,
    ) -> Result<(), ProposeError> {
        let caught_up = async { self.applied(read.await?.index).await };
        let caught_up = self.env.timeout(RPC_DEADLINE, caught_up).await;
        caught_up.map_err(|e| ProposeError::NotReady(format!("no quorum answered: {e}")))?
    }

    /// Waits until this node has applied the log up to and including `index`.
    async fn applied(&self, index: u64) -> Result<(), ProposeError> {
        let mut progress = self.consensus.progress();
        let caught_up = progress.wait_for(|p| p.applied_end > index).await;
        caught_up
            .map(drop)
            .map_err(|_| ProposeError::NotReady("the node is shutting down".into()))
    }

    /// Returns a log id that covers everything acknowledged before the call. This function sets no deadline for the peers' responses.
    ///
    /// # Errors
    /// When this node does not lead, or no quorum confirms that it does.
    pub(crate) async fn read_index_as_leader(&self) -> Result<LogId, ProposeError> {
        let raft = self.consensus.raft()?;
        let noted = read_raft_state(&raft, |state| {
            let membership = state.membership_state.effective().membership().clone();
            (*state.vote_ref(), state.cluster_committed().copied(), membership)
        });
        let (own_vote, committed, membership) = noted.await.map_err(ProposeError::NotReady)?;
        let term = own_vote.leader_id.term;
        let me = self.consensus.identity().node.get();
        if !own_vote.committed || own_vote.leader_id.voted_for != me {
            return Err(ProposeError::NotLeader {
                leader: self.consensus.leader(),
            });
        }
        let committed = committed.filter(|id| id.leader_id.term == term).ok_or_else(|| {
            ProposeError::NotReady(
                "the newly elected leader has not committed its first log entry yet".into(),
            )
        })?;
        let mut quorum_check = QuorumCheck::new(term, membership.get_joint_config().clone());
        let mut has_quorum = quorum_check.record_vote(me, &own_vote);
        let others = membership.nodes().filter(|(id, _)| **id != me);
        let mut responses: FuturesUnordered<_> = others
            .map(|(id, peer)| async move { (*id, self.consensus.vote_of(*id, peer).await) })
            .collect();
        let mut why = String::new();
        while !has_quorum {
            match responses.next().await {
                Some((id, Ok(vote))) => has_quorum = quorum_check.record_vote(id, &vote),
                Some((_, Err(e))) => why = e,
                None => {
                    return Err(ProposeError::NotReady(format!(
                        "no quorum confirms that this node is still the leader {why}"
                    )));
                }
            }
        }
        Ok(committed)
    }

    /// Waits until every entry that is now in the log is committed in this node's current term. Then confirms with a quorum that this node
    /// still leads, and returns a log id that covers those entries.
    ///
    /// # Errors
    /// When this node does not lead, loses the leadership, or can't commit within [`RPC_DEADLINE`].
    pub(crate) async fn whole_log_as_leader(&self) -> Result<LogId, ProposeError> {
        let raft = self.consensus.raft()?;
        let term = read_raft_state(&raft, |state| state.vote_ref().leader_id.term).await;
        let term = term.map_err(ProposeError::NotReady)?;
        // Every entry that was ever sent to a peer was read from this log, so `last` covers them all.
        let last = self.storage.last_log_id();
        let last = last.ok_or_else(|| ProposeError::NotReady("the leader's log is still empty".into()))?;
        let applied = self.env.timeout(RPC_DEADLINE, self.applied(last.index)).await;
        applied.map_err(|e| {
            ProposeError::NotReady(format!("the leader's log is not fully committed yet: {e}"))
        })??;
        let read = self.read_index_as_leader().await?;
        if read.leader_id.term == term {
            Ok(read)
        } else {
            Err(ProposeError::NotReady(
                "a new election took place during the request".into(),
            ))
        }
    }

    async fn read_index_of_leader(&self) -> Result<LogId, ProposeError> {
        let no_leader = || ProposeError::NotReady("no leader is known".into());
        let (leader, address) = self.consensus.leader_and_address().ok_or_else(no_leader)?;
        let request = v1::RaftReadIndexRequest {
            envelope: self.consensus.envelope_to(leader),
            whole_log: false,
        };
        let mut client = self.consensus.peers.shared_client(&address);
        let response = client.read_index(request).await.map(Response::into_inner);
        let response = response.map_err(|e| ProposeError::NotReady(e.to_string()))?;
        match (response.read, response.refused) {
            (Some(read), None) => Ok(log_id_from_wire(&read)),
            (_, why) => Err(ProposeError::NotReady(
                why.unwrap_or_else(|| "the leader's answer is empty (a bug)".into()),
            )),
        }
    }

    /// Checks that this copy of the journal is a voter, and that it holds everything that was acknowledged before the call.
    ///
    /// # Errors
    /// When the copy is not ready. The message is for the user.
    pub(crate) async fn check_caught_up(&self) -> Result<(), String> {
        if self.consensus.raft().is_err() {
            return Err(
                "this node belongs to no cluster: a new cluster needs `redoubt bootstrap`, \
                        and an existing one `redoubt member add` or `redoubt member replace`"
                    .to_owned(),
            );
        }
        let confirmed = self.confirm().await;
        confirmed.map_err(|why| format!("this node has no leader, or has not caught up: {why}"))?;
        match self.consensus.role() {
            RaftRole::Leader | RaftRole::Follower => Ok(()),
            role => Err(format!(
                "this node's Raft role is {}, not leader or follower",
                role.name()
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::new_vote;

    fn three() -> Vec<BTreeSet<u64>> {
        vec![BTreeSet::from([1, 2, 3])]
    }

    #[test]
    fn a_majority_without_a_later_vote_confirms_the_leader() {
        let mut q = QuorumCheck::new(7, three());
        assert!(!q.record_vote(1, &new_vote(7, 1, true)), "one of three");
        assert!(!q.record_vote(1, &new_vote(7, 1, true)), "it counts once");
        assert!(
            q.record_vote(3, &new_vote(6, 2, true)),
            "it has not heard of term 7 yet"
        );
    }

    #[test]
    fn h08_a_voter_for_a_later_leader_does_not_confirm() {
        let mut q = QuorumCheck::new(7, three());
        assert!(!q.record_vote(1, &new_vote(7, 1, true)));
        assert!(
            !q.record_vote(2, &new_vote(8, 3, false)),
            "granted, whether or not it won"
        );
        assert!(!q.record_vote(3, &new_vote(8, 3, true)), "it leads");
    }

    #[test]
    fn learners_do_not_count_and_both_voter_sets_must_confirm() {
        let mut q = QuorumCheck::new(2, vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5])]);
        let vote = new_vote(2, 1, true);
        assert!(!q.record_vote(1, &vote));
        assert!(!q.record_vote(9, &vote), "no voter");
        assert!(!q.record_vote(2, &vote), "the old half only");
        assert!(!q.record_vote(4, &vote));
        assert!(q.record_vote(5, &vote));
    }

    #[cfg(feature = "planted-bugs")]
    #[test]
    fn catches_a_quorum_of_any_votes() {
        planted::assert_catches(
            "raft::read_index::tests::h08_a_voter_for_a_later_leader_does_not_confirm",
            "h08_any_vote_vouches",
        );
    }
}

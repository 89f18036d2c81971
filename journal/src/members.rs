//! Adds and removes members and changes their addresses, one change at a time, by Raft's joint consensus. A change of the voters has two
//! halves: one log entry lists both the old and the new voters, and a second entry lists only the new voters.
//!
//! This module guarantees:
//!
//! - **A node casts no vote before it is a voter** (H6). A joining node knows which cluster it belongs to, but it knows no members yet. It
//!   is a learner until the leader's log lists it as a voter.
//! - **After every change, a majority holds the journal's base** (H19). The log before the base may be trimmed, so a node that lacks the
//!   base must be able to fetch the base from another node.
//! - **No change makes the cluster lose its quorum.** A majority of the new voters must respond before the first half of the change is
//!   written. The reason is that from then on, even undoing the change needs a majority of the old voters and a majority of the new voters.
//! - **No acknowledged write is lost.** Between the two halves of a change, every entry needs a majority of the old voters and a majority
//!   of the new voters. openraft starts a new membership change only after the previous membership change is committed. This node writes a
//!   change only after it has applied an entry of its own term. `model.rs` checks all interleavings for a few nodes, with leader crashes
//!   between any two steps.
//!
//! The caller repeats its request, and each call takes one step (`plan.rs`).

pub(crate) mod addresses;
mod plan;

#[cfg(test)]
mod model;

pub(crate) use plan::Change;

use super::election::leader_transfer::LeaderTransfer;
use super::proposal::Proposer;
use crate::base::commit::BaseChecker;
use crate::raft::ProposeError;
use crate::raft::consensus::{Consensus, Raft};
use crate::raft::followers::STALLED_AFTER;
use crate::raft::types::{Peer, StoredMembership, has_joint_majority};
use crate::storage::SeedMember;
use futures_util::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use plan::{MembershipView, Step, next_step};
use redoubt_env::Env;
use redoubt_proto::v1;
use redoubt_types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of entries by which a learner may lag when it becomes a voter. A busy leader writes this many entries in a very short
/// time. Until the new voter catches up, the other voters form the majority.
const LEARNER_LAG_MAX: u64 = 1000;

/// The progress of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeProgress {
    /// The change is under way. The text describes its progress.
    GoesOn(String),
    /// The change is complete.
    Done,
}

/// A member's status, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberHealth {
    /// Its node id.
    pub node: NodeId,
    /// Its name and address.
    pub peer: Peer,
    /// Whether it has a vote.
    pub votes: bool,
    /// The number of log entries that it lacks, if known.
    pub lacks: Option<u64>,
    /// The time since its last response, or `None` if it has not responded since this node started. For a member that takes no entries, the
    /// time since its last progress.
    pub heard: Option<Duration>,
}

/// Takes the leader's steps in a membership change.
pub(crate) struct MemberChanges {
    pub(crate) env: Env,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) checker: Arc<BaseChecker>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) transfer: Arc<LeaderTransfer>,
}

impl MemberChanges {
    /// Takes one step towards changing the set of voters to `voters`. The request's `envelope` must name this journal's cluster id and this
    /// node's id, and this node must be the journal's leader.
    pub(crate) async fn align(
        &self,
        envelope: Option<&v1::RaftEnvelope>,
        voters: Vec<SeedMember>,
    ) -> Result<ChangeProgress, String> {
        self.consensus.raft_if_addressed(envelope)?;
        // Only an initial voter can propose the journal's first entry (`Genesis`), so keep the voters until that entry is applied.
        if self.consensus.state().admission.lineage().is_none() {
            return Err("the journal is not initialized yet: its log has no first entry".to_owned());
        }
        self.change_members(&Change::Align(voters))
            .await
            .map_err(|e| e.to_string())?
    }

    /// Returns the status of every member. The list is empty unless this node leads.
    pub(crate) fn member_health(&self) -> Vec<MemberHealth> {
        let Ok(raft) = self.consensus.raft() else {
            return Vec::new();
        };
        let me = self.consensus.identity().node.get();
        let members = self.consensus.members();
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let leads = metrics.current_leader == Some(me);
        let Some(replication) = metrics.replication.as_ref().filter(|_| leads) else {
            return Vec::new();
        };
        let last = metrics.last_log_index.map_or(0, |index| index + 1);
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let now = self.env.now();
        let member_health = |(node, peer): (NodeId, Peer)| {
            let id = node.get();
            let (lacks, heard) = if id == me {
                (Some(0), Some(Duration::ZERO))
            } else {
                let length = replication.get(&id).map(|m| m.map_or(0, |id| id.index + 1));
                let heard = self.consensus.conditions.disks().last_report(id, now);
                // A heartbeat's answer from a stalled member does not count, so every caller takes that member for missing.
                let heard = heard.map(|heard| heard.max(self.consensus.stalled_for(id).unwrap_or_default()));
                (length.map(|length| last.saturating_sub(length)), heard)
            };
            let votes = voters.contains(&id);
            MemberHealth {
                node,
                peer,
                votes,
                lacks,
                heard,
            }
        };
        members.into_iter().map(member_health).collect()
    }

    /// Returns the members that answer this leader's heartbeats, but take no entries.
    pub(crate) fn stalled_members(&self) -> BTreeSet<NodeId> {
        let (consensus, now) = (&self.consensus, self.env.now());
        let is_stalled = |id: &NodeId| {
            let silence = consensus.conditions.disks().last_report(id.get(), now);
            consensus.stalled_for(id.get()).is_some() && silence.is_some_and(|ago| ago < STALLED_AFTER)
        };
        consensus
            .other_members()
            .map(|(id, _)| id)
            .filter(is_stalled)
            .collect()
    }

    /// Takes the next step of a membership change.
    ///
    /// # Errors
    /// `Ok(Err(_))` says why the change is impossible. `Err(_)` means that this node can't decide now.
    pub(crate) async fn change_members(
        &self,
        change: &Change,
    ) -> Result<Result<ChangeProgress, String>, ProposeError> {
        let (raft, _) = self.consensus.leading()?;
        let seen: StoredMembership = raft.metrics().borrow_watched().membership_config.as_ref().clone();
        let membership = seen.membership();
        let membership_view = MembershipView {
            configs: membership.get_joint_config().clone(),
            members: membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect(),
        };
        self.consensus.addresses().apply_membership(membership);
        let was_removed = |name: &str| self.consensus.addresses().was_removed(name);
        let step = match next_step(&membership_view, change, was_removed) {
            Ok(step) => step,
            Err(why) => return Ok(Err(why)),
        };
        let progress_text = match step {
            Step::Done => return Ok(Ok(ChangeProgress::Done)),
            Step::Finish(voters) => {
                self.proposer.write_members(&raft, &seen, voters, false).await?;
                "finished the pending change of members".to_owned()
            }
            Step::AddLearner(id, peer) => {
                let text = format!("{} was added as a learner, and is catching up", peer.name);
                let learner = ChangeMembers::AddNodes(BTreeMap::from([(id, peer)]));
                self.proposer.write_members(&raft, &seen, learner, true).await?;
                text
            }
            Step::SetAddress(id, peer) => {
                let text = format!("{} is at {}", peer.name, peer.address);
                self.consensus.addresses().record_address(id, &peer.address);
                let moved = ChangeMembers::SetNodes(BTreeMap::from([(id, peer)]));
                self.proposer.write_members(&raft, &seen, moved, true).await?;
                tracing::info!("recorded a member's new address: {text}");
                text
            }
            Step::RemoveLearner(id) => {
                let removal = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
                self.proposer.write_members(&raft, &seen, removal, true).await?;
                "removed a learner".to_owned()
            }
            Step::SetVoters { voters, new } => return self.change_voters(&raft, &seen, voters, new).await,
        };
        Ok(Ok(ChangeProgress::GoesOn(progress_text)))
    }

    /// Changes the set of voters to `voters`, but only if a majority of them responds and holds the journal's base. `new` is the voter that
    /// is added, if any.
    async fn change_voters(
        &self,
        raft: &Raft,
        seen: &StoredMembership,
        voters: BTreeSet<u64>,
        new: Option<u64>,
    ) -> Result<Result<ChangeProgress, String>, ProposeError> {
        let in_progress = |text: String| Ok(Ok(ChangeProgress::GoesOn(text)));
        let me = self.consensus.identity().node.get();
        let members_health = self.member_health();
        let member = |id: u64| members_health.iter().find(|m| m.node.get() == id);
        let name = |id: u64| member(id).map_or_else(|| format!("{id:016x}"), |m| m.peer.name.clone());
        if let Some(new) = new {
            match member(new).and_then(|m| m.lacks) {
                Some(lacks) if lacks <= LEARNER_LAG_MAX => {}
                Some(lacks) => {
                    return in_progress(format!("{} is still {lacks} log entries behind", name(new)));
                }
                None => {
                    return in_progress(format!(
                        "the new member {} has not answered the leader yet",
                        name(new)
                    ));
                }
            }
        }
        let silent = self.silent_voters(&voters).await;
        let why_silent = Vec::from_iter(silent.values().map(String::as_str)).join(" ");
        if new.is_some_and(|new| silent.contains_key(&new)) {
            return in_progress(why_silent);
        }
        if !has_joint_majority(std::slice::from_ref(&voters), |id| !silent.contains_key(&id)) {
            let (responding_count, voter_count) = (voters.len() - silent.len(), voters.len());
            let text = format!(
                "after this change, only {responding_count} of {voter_count} voters would be reachable, which is not a majority: {}",
                why_silent
            );
            // If a voter is being added, wait for the silent nodes to return. If a voter is being removed, refuse, because the cluster
            // would lose its quorum.
            return match new {
                Some(_) => in_progress(text),
                None => Ok(Err(format!("the cluster would lose its quorum: {text}"))),
            };
        }
        if let Err(why) = self.check_base_is_held(new, &voters).await {
            return in_progress(why);
        }
        if !voters.contains(&me) {
            // Hand over the leadership first. A leader that removed itself would have to lead a Raft group that it doesn't belong to.
            let Some(to) = self.transfer.most_advanced_follower(|id| voters.contains(&id)) else {
                return in_progress(
                    "the node to be removed is the leader, and no other voter can take over yet".to_owned(),
                );
            };
            self.transfer.hand_over_to(to).await;
            return in_progress(format!("handing the leadership over to {}", name(to)));
        }
        let names: Vec<String> = voters.iter().map(|id| name(*id)).collect();
        self.proposer.write_members(raft, seen, voters, false).await?;
        let names = names.join(", ");
        tracing::info!("the voters are {names}");
        in_progress(format!("the voters are {names}"))
    }

    /// Returns the `voters` that do not respond, each with the reason.
    async fn silent_voters(&self, voters: &BTreeSet<u64>) -> BTreeMap<u64, String> {
        let members = self.consensus.other_members();
        let others = members.filter(|(id, _)| voters.contains(&id.get()));
        let requests = others.map(|(id, peer)| async move {
            let why = self.consensus.check_responds(id.get(), &peer).await.err()?;
            Some((id.get(), why))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Checks that the node `new` and a majority of `voters` vouch for the journal's base. A node vouches for a base if the node holds the
    /// base and the node's log agrees with it.
    ///
    /// # Errors
    /// When `new` does not vouch, or no majority does. The message names the nodes that failed to vouch.
    async fn check_base_is_held(&self, new: Option<u64>, voters: &BTreeSet<u64>) -> Result<(), String> {
        let Some(base) = self.consensus.state().admission.base().cloned() else {
            return Ok(());
        };
        let me = self.consensus.identity().node;
        let members = self.consensus.members().into_iter();
        let members = members.filter(|(id, _)| voters.contains(&id.get()));
        let base = &base;
        let requests = members.map(|(id, peer)| async move {
            let held = if id == me {
                self.checker.vouch_for(base).await.map_err(|e| e.to_string())
            } else {
                self.consensus
                    .ask_peer_to_verify_base(id, &peer.address, base, false)
                    .await
            };
            (id.get(), held.map_err(|e| format!("{}: {e}", peer.name)))
        });
        let responses = join_all(requests).await;
        let holds = |id| responses.iter().any(|(from, held)| *from == id && held.is_ok());
        if new.is_none_or(holds) && has_joint_majority(std::slice::from_ref(voters), holds) {
            return Ok(());
        }
        let why: Vec<String> = responses.into_iter().filter_map(|(_, a)| a.err()).collect();
        Err(format!(
            "waiting until the new member and a majority of the voters hold the journal's base: {}",
            why.join("; ")
        ))
    }
}

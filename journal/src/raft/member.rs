//! Members that come, go and move: one change at a time, by joint consensus.
//!
//! Promises, in the words of the hazards:
//!
//! - **A node votes for nobody before it is a voter** (H6). One that joins knows its cluster and nothing of its members; it learns until the
//!   leader has it in the log as a voter.
//! - **No change leaves the journal without a majority that holds its base** (H19): what the base covers may be trimmed, and who lacks it
//!   needs it from somebody.
//! - **No change costs the quorum.** The voters that are to be must answer, more than half of them, before the first half of the change is
//!   written: afterwards both the old and the new majority are needed, also to undo it.
//! - **No acknowledged write is lost.** Old and new voters both carry every entry between the two halves of a change; openraft writes no
//!   second change before the first is committed, and this node none before an entry of its own term is applied. `model.rs` walks through all
//!   interleavings of that for a few nodes, with crashes of leaders between any two steps.
//!
//! Asked again and again by whoever changes, one step at a time (`plan.rs`).

mod plan;

#[cfg(test)]
mod model;

pub use plan::{Change, MEMBERS_MAX};

use super::config::ProposeError;
use super::node::{Node, Raft};
use super::types::{Peer, StoredMembership, carried, membership_to_wire};
use crate::segment::{ClusterMembershipSeed, SeedMember};
use futures_util::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use plan::{Roll, Step, next_step};
use redoubt_proto::v1;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{ClusterId, NodeId, ReplId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How far the log of a learner may be behind its leader's when it is made a voter: what a busy leader writes in a moment. Until it has
/// that too, the others are the majority.
const LEVEL_WITHIN: u64 = 1000;

/// How far a change is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changing {
    /// It goes on; how far it is, for people.
    GoesOn(String),
    /// The members are as they were to be.
    Done,
}

/// How a member is, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Who it is.
    pub node: NodeId,
    /// Its name, and where it is reached.
    pub peer: Peer,
    /// Whether it has a vote.
    pub votes: bool,
    /// Entries of the log that it lacks; `None` if that is not known.
    pub lacks: Option<u64>,
    /// How long ago it last answered; `None`: not since this node was started.
    pub heard: Option<Duration>,
}

impl Node {
    /// Makes this empty node one that waits to be taken into `cluster`. Repeating it is the success it was.
    ///
    /// # Errors
    /// A sentence for people, when it belongs to another cluster or was not who is meant.
    pub async fn join(&self, cluster: ClusterId, replid: ReplId, meant: NodeId) -> Result<(), String> {
        let me = self.identity().node;
        if meant != me {
            return Err(format!("node {meant} is meant, and this is {me}"));
        }
        let own = self.identity().cluster.clone();
        let seed = own
            .filter(|own| own.cluster == cluster)
            .unwrap_or(ClusterMembershipSeed {
                cluster,
                replid,
                members: Vec::new(),
            });
        self.adopt(seed).await
    }

    /// The voters and where they are by now, unless a change of voters is under way.
    pub(crate) fn settled_voters(&self) -> Option<Vec<SeedMember>> {
        let metrics = self.raft().ok()?.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let configs = membership.get_joint_config();
        if configs.len() != 1
            || configs
                != metrics
                    .committed_membership_config
                    .membership()
                    .get_joint_config()
        {
            return None;
        }
        let voter = |id| {
            let peer = membership.get_node(&id)?;
            Some(SeedMember {
                node: NodeId::new(id)?,
                name: peer.name.clone(),
                address: self.address_of(id, peer),
            })
        };
        membership.voter_ids().map(voter).collect()
    }

    /// What this copy knows of its Raft group. The other fields are left empty.
    pub(crate) fn group(&self) -> v1::JournalCopy {
        let node_id = self.identity().node.get();
        let mut copy = v1::JournalCopy {
            node_id,
            role: self.role().to_owned(),
            ..Default::default()
        };
        let Ok(raft) = self.raft() else { return copy };
        copy.cluster_id = self
            .identity()
            .cluster
            .as_ref()
            .map(|seed| seed.cluster.to_string());
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let stored = &metrics.membership_config;
        copy.leader = metrics.current_leader.and_then(|id| {
            let peer = stored.membership().get_node(&id)?;
            Some(v1::Member {
                node_id: id,
                name: peer.name.clone(),
                address: self.address_of(id, peer),
            })
        });
        copy.membership = Some(membership_to_wire(stored.membership()));
        copy.membership_committed = stored.log_id() == metrics.committed_membership_config.log_id();
        copy.term = metrics.current_term;
        copy
    }

    /// Takes one step towards `voters`, if the request is meant for this copy and it leads.
    pub(crate) async fn align(
        &self,
        envelope: Option<&v1::RaftEnvelope>,
        voters: Vec<SeedMember>,
    ) -> Result<Changing, String> {
        self.meant_for_us(envelope)?;
        // Only a first voter proposes the first entry.
        if self.state().admission.lineage().is_none() {
            return Err("the journal has not begun".to_owned());
        }
        self.change_members(&Change::Align(voters))
            .await
            .map_err(|e| e.to_string())?
    }

    /// How every member is, if this node leads.
    pub fn standings(&self) -> Vec<Standing> {
        let Ok(raft) = self.raft() else { return Vec::new() };
        let me = self.identity().node.get();
        let members = self.members();
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = metrics
            .replication
            .as_ref()
            .filter(|_| metrics.current_leader == Some(me))
        else {
            return Vec::new();
        };
        let last = metrics.last_log_index.map_or(0, |index| index + 1);
        let voters: BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
        let now = self.env().now();
        let standing = |(node, peer): (NodeId, Peer)| {
            let id = node.get();
            let (lacks, heard) = if id == me {
                (Some(0), Some(Duration::ZERO))
            } else {
                let has = replication
                    .get(&id)
                    .map(|m| m.as_ref().map_or(0, |id| id.index + 1));
                let heard = self.conditions.board().heard(id, now);
                (has.map(|has| last.saturating_sub(has)), heard)
            };
            let votes = voters.contains(&id);
            Standing {
                node,
                peer,
                votes,
                lacks,
                heard,
            }
        };
        members.into_iter().map(standing).collect()
    }

    /// Goes on with a change of members.
    ///
    /// # Errors
    /// `Ok(Err(_))` says why that can't be done; `Err(_)` when this node can't decide about it.
    pub async fn change_members(&self, change: &Change) -> Result<Result<Changing, String>, ProposeError> {
        let (raft, _) = self.leading()?;
        let seen: StoredMembership = raft.metrics().borrow_watched().membership_config.as_ref().clone();
        let membership = seen.membership();
        let roll = Roll {
            configs: membership.get_joint_config().clone(),
            members: membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect(),
        };
        self.addresses.book().follow(membership);
        let step = next_step(&roll, change, |name| self.addresses.book().is_gone(name));
        let step = match step {
            Ok(step) => step,
            Err(why) => return Ok(Err(why)),
        };
        let told = match step {
            Step::Done => return Ok(Ok(Changing::Done)),
            Step::Finish(voters) => {
                self.write_members(&raft, &seen, voters, false).await?;
                "a change of members is finished".to_owned()
            }
            Step::Learn(id, peer) => {
                let text = format!("{} learns", peer.name);
                let learner = ChangeMembers::AddNodes(BTreeMap::from([(id, peer)]));
                self.write_members(&raft, &seen, learner, true).await?;
                text
            }
            Step::Readdress(id, peer) => {
                let text = format!("{} is at {}", peer.name, peer.address);
                self.addresses.book().meet(id, &peer.address);
                let moved = ChangeMembers::SetNodes(BTreeMap::from([(id, peer)]));
                self.write_members(&raft, &seen, moved, true).await?;
                tracing::info!("the membership says so by now: {text}");
                text
            }
            Step::Forget(id) => {
                let gone = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
                self.write_members(&raft, &seen, gone, true).await?;
                "a learner went".to_owned()
            }
            Step::Vote { voters, new } => return self.have_vote(&raft, &seen, voters, new).await,
        };
        Ok(Ok(Changing::GoesOn(told)))
    }

    /// Makes `voters` the voters, `new` one among them, if it costs neither the quorum nor the base.
    async fn have_vote(
        &self,
        raft: &Raft,
        seen: &StoredMembership,
        voters: BTreeSet<u64>,
        new: Option<u64>,
    ) -> Result<Result<Changing, String>, ProposeError> {
        let goes_on = |text: String| Ok(Ok(Changing::GoesOn(text)));
        let me = self.identity().node.get();
        let standings = self.standings();
        let name = |id: u64| {
            let of = standings.iter().find(|s| s.node.get() == id);
            of.map_or_else(|| format!("{id:016x}"), |s| s.peer.name.clone())
        };
        if let Some(new) = new {
            let lacks = standings
                .iter()
                .find(|s| s.node.get() == new)
                .and_then(|s| s.lacks);
            match lacks {
                Some(lacks) if lacks <= LEVEL_WITHIN => {}
                Some(lacks) => return goes_on(format!("{} lacks {lacks} entries of the log", name(new))),
                None => return goes_on(format!("{} was not heard of yet", name(new))),
            }
        }
        let silent = self.silent_among(&voters).await;
        if new.is_some_and(|new| silent.contains_key(&new)) {
            return goes_on(why_silent(&silent));
        }
        if !carried(std::slice::from_ref(&voters), |id| !silent.contains_key(&id)) {
            let (answer, of) = (voters.len() - silent.len(), voters.len());
            let text = format!(
                "{answer} of the {of} voters that there would be answer, and no majority: {}",
                why_silent(&silent)
            );
            // Who comes may be on its way back; who goes would take the quorum with it.
            return match new {
                Some(_) => goes_on(text),
                None => Ok(Err(format!("it would cost the quorum: {text}"))),
            };
        }
        if let Err(why) = self.hold_base(new, &voters).await {
            return goes_on(why);
        }
        if !voters.contains(&me) {
            // A leader that took itself out would have to lead those that it is not one of.
            let Some(to) = self.most_advanced_follower(|id| voters.contains(&id)) else {
                return goes_on("this node leads, and nobody else can yet".to_owned());
            };
            self.hand_over_to(to).await;
            return goes_on(format!("{} is asked to lead", name(to)));
        }
        let names: Vec<String> = voters.iter().map(|id| name(*id)).collect();
        self.write_members(raft, seen, voters, false).await?;
        let names = names.join(", ");
        tracing::info!("the voters are {names}");
        goes_on(format!("the voters are {names}"))
    }

    /// Those of `voters` that do not answer, and why.
    async fn silent_among(&self, voters: &BTreeSet<u64>) -> BTreeMap<u64, String> {
        let me = self.identity().node;
        let members = self.members().into_iter();
        let others = members.filter(|(id, _)| *id != me && voters.contains(&id.get()));
        let asked = others.map(|(id, peer)| async move {
            let id = id.get();
            match self.env().timeout(RPC_DEADLINE, self.vote_of(id, &peer)).await {
                Ok((_, Ok(_))) => None,
                Ok((_, Err(why))) => Some((id, why)),
                Err(elapsed) => Some((id, format!("({}: {elapsed})", peer.name))),
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Whether `new`, and a majority of `voters` with it, vouches for the journal's base.
    ///
    /// # Errors
    /// A sentence: who does not.
    async fn hold_base(&self, new: Option<u64>, voters: &BTreeSet<u64>) -> Result<(), String> {
        let Some(base) = self.state().admission.base().cloned() else {
            return Ok(());
        };
        let me = self.identity().node;
        let members = self
            .members()
            .into_iter()
            .filter(|(id, _)| voters.contains(&id.get()));
        let asked = members.map(|(id, peer)| {
            let base = &base;
            async move {
                let held = if id == me {
                    self.vouch_for(base).await.map_err(|e| e.to_string())
                } else {
                    self.ask_for_base(id, &peer.address, base, false).await
                };
                (id.get(), held.map_err(|e| format!("{}: {e}", peer.name)))
            }
        });
        let answers = join_all(asked).await;
        let holders: BTreeSet<u64> = answers
            .iter()
            .filter(|(_, a)| a.is_ok())
            .map(|(id, _)| *id)
            .collect();
        let new_does = new.is_none_or(|new| holders.contains(&new));
        if new_does && carried(std::slice::from_ref(voters), |id| holders.contains(&id)) {
            return Ok(());
        }
        let why: Vec<String> = answers.into_iter().filter_map(|(_, a)| a.err()).collect();
        Err(format!(
            "the journal's base is not held yet by a majority, and whoever is new: {}",
            why.join("; ")
        ))
    }
}

fn why_silent(silent: &BTreeMap<u64, String>) -> String {
    let why: Vec<&str> = silent.values().map(String::as_str).collect();
    why.join(" ")
}

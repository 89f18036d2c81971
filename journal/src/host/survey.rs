//! Decides the next step for each named journal from a survey. A survey asks every voter of the journal `default` for the state of its
//! copies of the named journals. This module does no I/O.
//!
//! A journal is *done* when its members are exactly the copies on the voters of `default`. Every copy has its own node id, so a copy that
//! was lost and recreated is replaced like a lost node (H6).

#[cfg(test)]
mod tests;

use crate::catalog::{Catalog, member_to_wire};
use crate::raft::consensus::RaftRole;
use crate::storage::SeedMember;
use redoubt_proto::v1::{JoinRequest, JournalCopy, ListedJournal, Member};
use redoubt_types::{JournalName, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// The survey results that this node has collected as the leader of `default`.
#[derive(Default)]
pub(crate) struct Surveys {
    pub(super) latest: watch::Sender<Option<Arc<Survey>>>,
    /// For each journal whose membership change is unfinished, the latest progress note from that journal's leader.
    pub(super) notes: watch::Sender<BTreeMap<u64, String>>,
    /// Held during a survey, so that an older survey never replaces a newer one.
    pub(super) survey_lock: Mutex<()>,
}

/// A voter of `default`, and its response.
pub(super) struct Voter {
    pub(super) member: SeedMember,
    /// The id that the voter gets in a new journal of which it has no copy.
    pub(super) placeholder: NodeId,
    /// Its journals by number, or `None` if the voter did not respond.
    pub(super) journals: Option<BTreeMap<u64, ListedJournal>>,
}

/// The state of all copies at one moment.
pub(crate) struct Survey {
    pub(crate) catalog: Arc<Catalog>,
    pub(super) voters: Vec<Voter>,
}

/// A journal's next step.
#[derive(Debug, PartialEq)]
pub(crate) enum Plan {
    Done,
    /// Nothing can be done now, for this reason.
    Wait(String),
    Align(MemberSync),
}

/// The requests that bring a journal's members one step nearer to the wanted voters.
#[derive(Debug, PartialEq)]
pub(crate) struct MemberSync {
    pub(crate) cluster_id: String,
    pub(crate) leader: Member,
    pub(crate) voters: Vec<Member>,
    /// The requests that ask empty copies to join, each with its node's address.
    pub(crate) joins: Vec<(String, JoinRequest)>,
}

impl Voter {
    fn copy(&self, number: u64) -> Option<&JournalCopy> {
        self.journals.as_ref()?.get(&number)?.copy.as_ref()
    }

    /// Returns the member that should represent this node in a journal. If the node reports no copy, it returns the node's entry in
    /// `members`.
    fn wanted_member(&self, number: u64, members: &[Member]) -> Option<Member> {
        if let Some(copy) = self.copy(number) {
            return Some(Member {
                node_id: copy.node_id,
                ..member_to_wire(&self.member)
            });
        }
        let mut same_address = members
            .iter()
            .filter(|m| m.name == self.member.name && m.address == self.member.address);
        same_address
            .next()
            .filter(|_| same_address.next().is_none())
            .cloned()
    }

    fn why_no_copy(&self, number: u64) -> String {
        let name = &self.member.name;
        match self.journals.as_ref().map(|journals| journals.get(&number)) {
            None => format!("{name} does not answer"),
            Some(None) => format!("{name} has no copy of the journal yet"),
            Some(Some(journal)) => format!("{name}: {}", journal.trouble),
        }
    }
}

impl Survey {
    /// The journals that are not done, in order of creation.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = (u64, &JournalName)> {
        let journals = self.catalog.journals().iter();
        let journals = journals.map(|(number, entry)| (*number, &entry.name));
        journals.filter(|(number, _)| self.plan(*number) != Plan::Done)
    }

    /// Whether the voter `node` answered.
    pub(crate) fn has_responded(&self, node: NodeId) -> bool {
        self.voters
            .iter()
            .any(|voter| voter.member.node == node && voter.journals.is_some())
    }

    /// Returns the reason why a responding voter has no open copy of the journal, if there is such a voter.
    pub(super) fn missing_copy_reason(&self, number: u64) -> Option<String> {
        let mut responding = self.voters.iter().filter(|voter| voter.journals.is_some());
        responding
            .find(|voter| voter.copy(number).is_none())
            .map(|voter| voter.why_no_copy(number))
    }

    /// Whether every voter answered.
    pub(crate) fn is_complete(&self) -> bool {
        self.voters.iter().all(|voter| voter.journals.is_some())
    }

    /// Returns a journal that must finish an earlier membership change before the voter `leaving` may be removed from `default`.
    ///
    /// A node that has left `default` gets no more catalog updates. So such nodes must not form the majority of a journal's voters.
    ///
    /// The rule is weaker if `leaving` does not respond. A journal then blocks the removal only if none of its voters would remain in
    /// `default`. Surveys ask only the voters of `default`, so later surveys could not find such a journal.
    pub(crate) fn journal_depending_on(&self, leaving: NodeId) -> Option<&JournalName> {
        let depends = |number: u64| {
            let best = self.best_copy(number);
            let members = best.and_then(|copy| copy.membership.clone()).unwrap_or_default();
            let staying = self.voters.iter().filter(|voter| voter.member.node != leaving);
            let staying: Vec<_> = staying
                .filter_map(|voter| voter.wanted_member(number, &members.nodes))
                .collect();
            members.configs.is_empty()
                || members.configs.iter().any(|config| {
                    let is_voter = |m: &&Member| config.voters.contains(&m.node_id);
                    let votes = staying.iter().filter(is_voter).count();
                    votes == 0 || (2 * votes < config.voters.len() && self.has_responded(leaving))
                })
        };
        let is_seeded = |number| {
            let entry = self.catalog.journals().get(&number);
            entry.is_some_and(|entry| entry.seed.is_some())
        };
        self.unfinished()
            .find(|(number, _)| is_seeded(*number) && depends(*number))
            .map(|(_, name)| name)
    }

    /// Returns a new journal's voters, once a majority of the nodes have copies. A node without a copy gets a
    /// [placeholder](super::placeholder). That keeps the journal's majority as large as the majority of `default`.
    pub(super) fn first_voters(&self, number: u64) -> Option<Vec<SeedMember>> {
        if 2 * self.voters.iter().filter_map(|voter| voter.copy(number)).count() <= self.voters.len() {
            return None;
        }
        let members = self.voters.iter().map(|voter| {
            let mut member = voter.member.clone();
            let id = voter.copy(number).and_then(|copy| NodeId::new(copy.node_id));
            member.node = id.unwrap_or(voter.placeholder);
            (member.node, member)
        });
        let by_id: BTreeMap<_, _> = members.collect();
        (by_id.len() == self.voters.len()).then(|| by_id.into_values().collect())
    }

    /// Returns the copy with the most current view of the journal's members.
    fn best_copy(&self, number: u64) -> Option<&JournalCopy> {
        let copies = self.voters.iter().filter_map(|voter| voter.copy(number));
        let leader = RaftRole::Leader.name();
        copies.max_by_key(|copy| (copy.term, copy.role == leader, copy.leader.is_some()))
    }

    /// Returns the next step for the journal `number`.
    pub(crate) fn plan(&self, number: u64) -> Plan {
        self.decide(number).unwrap_or_else(Plan::Wait)
    }

    fn decide(&self, number: u64) -> Result<Plan, String> {
        let wait_reason = |otherwise: &str| self.missing_copy_reason(number).unwrap_or(otherwise.to_owned());
        let entry = self.catalog.journals().get(&number);
        let seed = entry.and_then(|entry| entry.seed.as_ref());
        let seed = seed.ok_or_else(|| wait_reason("the journal is being created"))?;
        // Take the cluster id from a copy, not from the catalog's seed (the journal's initial settings), because `redoubt recover` changes
        // the cluster id.
        let Some(
            best @ JournalCopy {
                cluster_id: Some(cluster_id),
                membership: Some(membership),
                ..
            },
        ) = self.best_copy(number)
        else {
            return Err(wait_reason("no reachable node is a member of the journal"));
        };
        let wanted = |voter: &Voter| voter.wanted_member(number, &membership.nodes);
        let mut voters: Vec<_> = self.voters.iter().filter_map(wanted).collect();
        // A placeholder of version 0.1.2 has the node's id in `default`, and no copy can claim it.
        let is_missing = |voter: &&Voter| wanted(voter).is_none_or(|m| m.node_id == voter.member.node.get());
        let missing = self.voters.iter().find(is_missing).map(|v| v.why_no_copy(number));
        // Other members can be repaired while a node is missing, but the journal must not lose voters because of that node.
        let would_shrink = membership.configs.iter().any(|c| c.voters.len() > voters.len());
        if voters.len() < self.voters.len() && would_shrink {
            return Err(missing.unwrap_or_default());
        }
        voters.sort_by_key(|member| member.node_id);
        // A voter that is listed in the journal's seed needs no request to join. It takes its Raft group from the seed, and then also
        // proposes the journal's first entry.
        let is_first = |id| seed.members.iter().any(|member| member.node.get() == id);
        let join = |voter: &Voter| {
            let empty = voter
                .copy(number)
                .filter(|copy| copy.cluster_id.is_none() && !is_first(copy.node_id))?;
            let request = JoinRequest {
                cluster_id: cluster_id.clone(),
                replid: seed.replid.to_string(),
                node_id: empty.node_id,
            };
            Some((voter.member.address.clone(), request))
        };
        let all_vote = matches!(&membership.configs[..], [config] if config.voters.len() == voters.len());
        if best.membership_committed && all_vote && membership.nodes == voters {
            // Still check for missing copies. A node that replaced another at the same address looks like a member, even without a copy.
            return missing
                .or_else(|| self.missing_copy_reason(number))
                .map_or(Ok(Plan::Done), Err);
        }
        Ok(Plan::Align(MemberSync {
            cluster_id: cluster_id.clone(),
            leader: best.leader.clone().ok_or("the journal has no leader")?,
            joins: self.voters.iter().filter_map(join).collect(),
            voters,
        }))
    }
}

//! What a survey means for each named journal. Pure.
//!
//! A journal is *done* when its members are exactly the copies on the voters of `default`. Every copy has an incarnation of its own,
//! so a copy that was lost and made again is replaced like a lost node (H6).

#[cfg(test)]
mod tests;

use crate::catalog::{Catalog, member_to};
use crate::segment::SeedMember;
use redoubt_proto::v1::{JoinRequest, JournalCopy, ListedJournal, Member};
use redoubt_types::{JournalName, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A voter of `default`, and its answer.
pub(super) struct Voter {
    pub(super) member: SeedMember,
    /// By number. `None` if the voter did not answer.
    pub(super) journals: Option<BTreeMap<u64, ListedJournal>>,
}

/// The state of all copies at one moment.
pub(in crate::server) struct Survey {
    pub(in crate::server) catalog: Arc<Catalog>,
    pub(super) voters: Vec<Voter>,
}

/// What a journal needs.
#[derive(Debug, PartialEq)]
pub(in crate::server) enum Plan {
    Done,
    /// Nothing can be done now, for this reason.
    Wait(String),
    Align(Alignment),
}

/// The requests that bring a journal one step nearer to its voters.
#[derive(Debug, PartialEq)]
pub(in crate::server) struct Alignment {
    pub(in crate::server) cluster_id: String,
    pub(in crate::server) leader: Member,
    pub(in crate::server) voters: Vec<Member>,
    /// For the empty copies, each with its node's address.
    pub(in crate::server) joins: Vec<(String, JoinRequest)>,
}

impl Voter {
    fn copy(&self, number: u64) -> Option<&JournalCopy> {
        self.journals.as_ref()?.get(&number)?.copy.as_ref()
    }

    /// The member that this node should be in a journal. If it names no copy, it stays the member that it is.
    fn wanted(&self, number: u64, members: &[Member]) -> Option<Member> {
        if let Some(copy) = self.copy(number) {
            return Some(Member {
                node_id: copy.node_id,
                ..member_to(&self.member)
            });
        }
        let mut here = members
            .iter()
            .filter(|m| m.name == self.member.name && m.address == self.member.address);
        here.next().filter(|_| here.next().is_none()).cloned()
    }

    fn why_no_copy(&self, number: u64) -> String {
        let name = &self.member.name;
        match self.journals.as_ref().map(|journals| journals.get(&number)) {
            None => format!("{name} does not answer"),
            Some(None) => format!("{name} has no copy yet"),
            Some(Some(journal)) => format!("{name}: {}", journal.trouble),
        }
    }
}

impl Survey {
    /// The journals that are not done, in order of creation.
    pub(in crate::server) fn unfinished(&self) -> impl Iterator<Item = (u64, &JournalName)> {
        let journals = self
            .catalog
            .journals()
            .iter()
            .map(|(number, entry)| (*number, &entry.name));
        journals.filter(|(number, _)| self.plan(*number) != Plan::Done)
    }

    /// Whether the voter `node` answered.
    pub(in crate::server) fn has_heard(&self, node: NodeId) -> bool {
        self.voters
            .iter()
            .any(|voter| voter.member.node == node && voter.journals.is_some())
    }

    /// Why a voter that answered has no open copy of the journal, if there is such a voter.
    pub(super) fn straggler(&self, number: u64) -> Option<String> {
        let mut answered = self.voters.iter().filter(|voter| voter.journals.is_some());
        answered
            .find(|voter| voter.copy(number).is_none())
            .map(|voter| voter.why_no_copy(number))
    }

    /// A journal that no other voter than the one `called` so is a member of. Without that voter no survey would find it.
    pub(in crate::server) fn only_on(&self, called: &str) -> Option<&JournalName> {
        let is_it = |voter: &&Voter| voter.member.name == called || voter.member.node.to_string() == called;
        let (going, staying): (Vec<&Voter>, Vec<&Voter>) = self.voters.iter().partition(is_it);
        let has = |voters: &[&Voter], number| {
            let mut memberships = voters
                .iter()
                .filter_map(|voter| voter.copy(number)?.membership.as_ref());
            memberships.any(|membership| !membership.nodes.is_empty())
        };
        let alone = self
            .unfinished()
            .find(|(number, _)| has(&going, *number) && !has(&staying, *number));
        alone.map(|(_, name)| name)
    }

    /// A new journal's voters, once a majority has copies. A node without one gets a `placeholder`: it never votes, but it counts, so the
    /// journal needs as many disks for a commit as `default` does. The node's copy replaces it later.
    pub(super) fn first_voters(
        &self,
        number: u64,
        mut placeholder: impl FnMut() -> Option<NodeId>,
    ) -> Option<Vec<SeedMember>> {
        if 2 * self.voters.iter().filter_map(|voter| voter.copy(number)).count() <= self.voters.len() {
            return None;
        }
        let members = self.voters.iter().map(|voter| {
            let node = voter
                .copy(number)
                .map_or_else(&mut placeholder, |copy| NodeId::new(copy.node_id))?;
            Some((
                node,
                SeedMember {
                    node,
                    ..voter.member.clone()
                },
            ))
        });
        let by_id: BTreeMap<_, _> = members.collect::<Option<_>>()?;
        (by_id.len() == self.voters.len()).then(|| by_id.into_values().collect())
    }

    /// What the journal `number` needs.
    pub(in crate::server) fn plan(&self, number: u64) -> Plan {
        self.decide(number).unwrap_or_else(Plan::Wait)
    }

    fn decide(&self, number: u64) -> Result<Plan, String> {
        let creating = || {
            self.straggler(number)
                .unwrap_or_else(|| "it is being created".to_owned())
        };
        let entry = self.catalog.journals().get(&number);
        let seed = entry.and_then(|entry| entry.seed.as_ref()).ok_or_else(creating)?;
        let copies = self.voters.iter().filter_map(|voter| voter.copy(number));
        let best = copies.max_by_key(|copy| (copy.term, copy.role == "leader", copy.leader.is_some()));
        // The id is not taken from the seed: `redoubt recover` changes it.
        let Some(
            best @ JournalCopy {
                cluster_id: Some(cluster_id),
                membership: Some(membership),
                ..
            },
        ) = best
        else {
            return Err(self
                .straggler(number)
                .unwrap_or_else(|| "no node that answers is a member".to_owned()));
        };
        let wanted = |voter: &Voter| {
            voter
                .wanted(number, &membership.nodes)
                .ok_or_else(|| voter.why_no_copy(number))
        };
        let mut voters = self.voters.iter().map(wanted).collect::<Result<Vec<_>, _>>()?;
        voters.sort_by_key(|member| member.node_id);
        // A first voter takes its group from the seed, and then also proposes the journal's first entry.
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
            // A node that replaced another at the same address, and has no copy yet, looks like a member.
            return self.straggler(number).map_or(Ok(Plan::Done), Err);
        }
        Ok(Plan::Align(Alignment {
            cluster_id: cluster_id.clone(),
            leader: best.leader.clone().ok_or("it has no leader")?,
            joins: self.voters.iter().filter_map(join).collect(),
            voters,
        }))
    }
}

//! Decides whether an old cluster still works, and whether leaving it would drop acknowledged writes (H26). This module is pure.
//!
//! Suppose that node 3 is down, and nodes 1 and 2 go on. An administrator who can't reach them recovers node 3. The marks in the ids look
//! the same as when two lost nodes return. So no program can tell whether the recovery was a mistake, and an administrator must choose.

use super::Recovery;
use crate::status::Survey;
use crate::types::Member;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{ClusterId, Lineage, NodeId, Offset};
use std::collections::BTreeSet;
use std::fmt;

/// Describes two clusters that both have a quorum, and that come from one cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TwoClusters([(ClusterId, Vec<String>); 2]);

impl TwoClusters {
    /// The steps that follow the choice of one cluster.
    pub const AFTER_CHOICE: &str = "Restart the proxy and replay of each cell that `redoubt status` does not show. Correct their setting \
        `cluster` first, if they have it. Then `redoubt restore --saved DIRECTORY --into redis://PROXY:PORT` brings back the writes in a \
        renamed directory. See docs/run/disasters.md#two-writers.";

    /// Finds two such clusters in the answers about one journal.
    pub fn in_survey(survey: &Survey) -> Option<TwoClusters> {
        TwoClusters::among(&View::all_in(survey))
    }

    fn among(all: &[View<'_>]) -> Option<TwoClusters> {
        let working = || all.iter().filter(|view| view.has_quorum(all));
        let is_rival = |one: &View<'_>, other: &View<'_>| {
            !one.cluster.is_same_journal(other.cluster) && one.is_related_to(other)
        };
        let pair = working().find_map(|one| Some([one, working().find(|other| is_rival(one, other))?]))?;
        Some(TwoClusters(pair.map(|view| {
            let endpoints = view.peers(all).map(|peer| peer.endpoint.to_owned());
            (view.cluster, endpoints.collect())
        })))
    }

    /// Returns the remedy, whichever cluster is the recovered one.
    pub fn remedy() -> String {
        format!(
            "Choose one cluster for all journals. Stop each redoubt-journal of the other cluster, rename its `--dir`, and start it on an \
             empty directory. Run `redoubt member replace NAME HOST:PORT` for it if `redoubt member list` shows its name, and otherwise \
             `redoubt member add HOST:PORT`. {}",
            TwoClusters::AFTER_CHOICE
        )
    }

    /// Returns the warning of a program that sees two clusters.
    pub fn warning(cause: String) -> Warning {
        Warning::new(Topic::TwoClusters, cause, TwoClusters::remedy())
    }
}

impl fmt::Display for TwoClusters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [one, other] = self
            .0
            .each_ref()
            .map(|(cluster, at)| format!("{cluster} (at {})", at.join(", ")));
        write!(
            f,
            "after a recovery, the clusters {one} and {other} both have a quorum"
        )
    }
}

/// Describes an old cluster that has a quorum beside the recovered cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldQuorum {
    /// The endpoints of the recovered nodes.
    pub recovered_nodes: Vec<String>,
    /// Whether the old cluster has writes that the recovered cluster lacks. It is also `true` until the old quorum confirms its tail.
    pub is_ahead: bool,
}

/// One node's view of its journal.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) endpoint: &'a str,
    node: NodeId,
    cluster: ClusterId,
    members: &'a [Member],
    confirmed: bool,
    lineage: &'a Lineage,
    tail: Offset,
}

impl<'a> View<'a> {
    pub(super) fn all_in(survey: &'a Survey) -> Vec<View<'a>> {
        let views = survey.responses.iter().filter_map(|(endpoint, status)| {
            let status = status.as_ref().ok()?;
            let found = status.description.as_ref()?;
            Some(View {
                endpoint,
                node: found.node,
                cluster: found.cluster,
                members: &status.members,
                confirmed: found.confirmed,
                lineage: &found.lineage,
                tail: found.position.tail,
            })
        });
        views.collect()
    }

    /// Returns the views of this node's cluster, including this view.
    fn peers<'b>(&self, all: &'b [View<'a>]) -> impl Iterator<Item = &'b View<'a>> + use<'a, 'b> {
        let cluster = self.cluster;
        all.iter().filter(move |other| other.cluster == cluster)
    }

    /// Whether this node's cluster has a quorum. A majority that answers counts too, because it may be in an election.
    fn has_quorum(&self, all: &[View<'a>]) -> bool {
        let answering = BTreeSet::from_iter(self.peers(all).map(|peer| peer.node));
        self.confirmed || (!self.members.is_empty() && 2 * answering.len() > self.members.len())
    }

    /// Whether a recovery may have made this node's cluster from that of `other`. A journal that was created again has no mark and another
    /// origin. But the survivor keeps its node id, so both clusters list it. A stranger lists none of this cluster's members.
    fn is_related_to(&self, other: &View<'_>) -> bool {
        let is_recovered = self.lineage.recovered_in(self.cluster).is_some();
        let is_shared = |member: &Member| other.members.iter().any(|it| it.node == member.node);
        (is_recovered && self.lineage.steps().next() == other.lineage.steps().next())
            || self.members.iter().any(is_shared)
    }

    /// Whether the journal of `other` has every byte of this node's journal.
    fn is_covered_by(&self, other: &View<'_>) -> bool {
        self.tail <= self.lineage.shared_end(self.tail, (other.lineage, other.tail))
    }
}

impl Recovery {
    /// Returns the state of the old cluster in the `survey` of a journal, if that cluster has a quorum.
    pub fn old_quorum(&self, survey: &Survey) -> Option<OldQuorum> {
        let is_ahead = self.is_old_quorum_ahead(&View::all_in(survey))?;
        // A recovered node may lack a copy of the journal.
        let recovered = survey.responses.iter().filter(|(at, status)| {
            let cluster = status.as_ref().map(|status| status.identity.cluster);
            !self.is_old(at) && cluster.is_ok_and(|id| id.is_none_or(|id| id == self.cluster))
        });
        Some(OldQuorum {
            recovered_nodes: recovered.map(|(at, _)| at.clone()).collect(),
            is_ahead,
        })
    }

    /// Returns `None` if no old cluster has a quorum.
    pub(super) fn is_old_quorum_ahead(&self, all: &[View<'_>]) -> Option<bool> {
        let recovered = || all.iter().filter(|view| view.cluster == self.cluster);
        // A node that has just started may not have applied its whole log, so only a confirmed tail counts.
        let is_covered = |old: &View<'_>| old.confirmed && recovered().any(|new| old.is_covered_by(new));
        let working = all
            .iter()
            .filter(|view| self.is_old(view.endpoint) && view.has_quorum(all));
        working.map(|old| !old.peers(all).any(is_covered)).max()
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{id, lineage};
    use super::*;
    use redoubt_types::{Epoch, LineageStep, ReplId};

    fn members(nodes: &[u8]) -> &'static [Member] {
        let member = |node: &u8| Member {
            node: NodeId::new((*node).into()).unwrap(),
            name: String::new(),
            address: String::new(),
        };
        Vec::from_iter(nodes.iter().map(member)).leak()
    }

    /// Returns a confirmed view of a cluster with three members.
    fn view<'a>(endpoint: &'a str, cluster: ClusterId, lineage: &'a Lineage, tail: u64) -> View<'a> {
        View {
            endpoint,
            node: NodeId::new(endpoint.as_bytes()[0].into()).unwrap(),
            cluster,
            members: members(b"abc"),
            confirmed: true,
            lineage,
            tail: Offset::new(tail),
        }
    }

    fn unconfirmed(view: View<'_>) -> View<'_> {
        let confirmed = false;
        View { confirmed, ..view }
    }

    #[test]
    fn h26_an_old_quorum_is_ahead_unless_its_confirmed_tail_is_in_the_recovered_journal() {
        let recovery = Recovery {
            cluster: id(1, 2),
            old_nodes: vec!["b".to_owned(), "c".to_owned()],
        };
        let (shared, other_origin, mut forked) = (lineage(&[1, 2]), lineage(&[7]), lineage(&[1, 2]));
        let (replid, from, epoch) = (ReplId::from_random([3; 20]), Offset::new(100), Epoch::new(3));
        forked.push(LineageStep { replid, from, epoch }, from).unwrap();
        let new = |lineage, tail| view("a", recovery.cluster, lineage, tail);
        let old = |endpoint, lineage, tail| view(endpoint, id(2, 99), lineage, tail);
        let electing = |endpoint| unconfirmed(old(endpoint, &shared, 100));
        for (all, expected, case) in [
            (
                vec![new(&shared, 100), old("b", &shared, 100)],
                Some(false),
                "equal",
            ),
            (
                vec![new(&shared, 100), old("b", &shared, 101)],
                Some(true),
                "a later write",
            ),
            (
                vec![new(&shared, 200), old("b", &shared, 150)],
                Some(false),
                "the master has appended it again",
            ),
            (
                vec![new(&forked, 900), old("b", &shared, 101)],
                Some(true),
                "the recovered journal is longer",
            ),
            (
                vec![new(&shared, 100), old("b", &forked, 100)],
                Some(false),
                "a new master without writes",
            ),
            (
                vec![new(&other_origin, 900), old("b", &shared, 1)],
                Some(true),
                "created again",
            ),
            (
                vec![new(&shared, 100), electing("b"), electing("c")],
                Some(true),
                "the tail is unknown",
            ),
            (
                vec![new(&shared, 100), old("b", &shared, 100), electing("c")],
                Some(false),
                "one confirms",
            ),
            (
                vec![new(&shared, 50), electing("b"), electing("b")],
                None,
                "one node, listed twice",
            ),
        ] {
            assert_eq!(recovery.is_old_quorum_ahead(&all), expected, "{case}");
        }
    }

    #[test]
    fn h26_two_quorums_are_rivals_if_they_come_from_one_cluster() {
        let (shared, foreign) = (lineage(&[1, 2]), lineage(&[7]));
        let first = view("a", id(1, 2), &shared, 0);
        let beside = |cluster, lineage, nodes| View {
            members: members(nodes),
            ..view("d", cluster, lineage, 0)
        };
        let second = beside(id(2, 2), &shared, b"def");
        for (other, expected, case) in [
            (second, true, "two recoveries under one replid"),
            (unconfirmed(second), false, "the other has no quorum"),
            (beside(id(3, 99), &foreign, b"ade"), true, "created again"),
            (beside(id(3, 99), &foreign, b"def"), false, "a stranger"),
            (
                beside(first.cluster.after_rejoins(1), &shared, b"abc"),
                false,
                "a rejoin",
            ),
        ] {
            assert_eq!(TwoClusters::among(&[first, other]).is_some(), expected, "{case}");
        }
    }

    #[test]
    fn a_report_has_room_for_the_whole_remedy() {
        let text = TwoClusters::warning("x".repeat(300)).to_string();
        assert!(text.ends_with(TwoClusters::AFTER_CHOICE), "{text}");
    }
}

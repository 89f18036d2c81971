//! Decides whether an old cluster still works, and whether leaving it would drop acknowledged writes (H26). This module is pure.
//!
//! Suppose that node 3 is down, and nodes 1 and 2 go on. An administrator who can't reach them recovers node 3. The marks in the ids look
//! the same as when two lost nodes return. So no program can tell whether the recovery was a mistake, and an administrator must choose.

use super::Recovery;
use crate::status::Survey;
use redoubt_types::{ClusterId, Lineage, NodeId, Offset};
use std::collections::BTreeSet;

/// Describes an old cluster that has a quorum beside the recovered cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
    members: usize,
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
                members: status.members.len(),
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
        self.confirmed || (self.members > 0 && 2 * answering.len() > self.members)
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

/// Returns two clusters that both have a quorum, and of which either may be the successor of the other. Call it only if the marks decide
/// nothing. Clusters of different origins count only if `may_be_created_again`.
pub(super) fn rivals<'a>(all: &[View<'a>], may_be_created_again: bool) -> Option<[ClusterId; 2]> {
    let working = || all.iter().filter(|view| view.has_quorum(all));
    working().find_map(|one| {
        let is_recovered = one.lineage.recovered_in(one.cluster).is_some();
        let is_related = |other: &View<'a>| {
            may_be_created_again
                || (is_recovered && one.lineage.steps().next() == other.lineage.steps().next())
        };
        let other =
            working().find(|other| !other.cluster.is_same_journal(one.cluster) && is_related(other))?;
        Some([one.cluster, other.cluster])
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::{id, lineage};
    use super::*;
    use redoubt_types::{Epoch, LineageStep, ReplId};

    /// Returns a confirmed view of a cluster with three members.
    fn view<'a>(endpoint: &'a str, cluster: ClusterId, lineage: &'a Lineage, tail: u64) -> View<'a> {
        View {
            endpoint,
            node: NodeId::new(endpoint.as_bytes()[0].into()).unwrap(),
            cluster,
            members: 3,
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
    fn h26_two_quorums_are_rivals_if_either_may_be_the_successor() {
        let (shared, foreign) = (lineage(&[1, 2]), lineage(&[7]));
        let (first, second) = (view("a", id(1, 2), &shared, 0), view("b", id(2, 2), &shared, 0));
        let stranger = view("c", id(3, 99), &foreign, 0);
        let rejoined = view("d", first.cluster.after_rejoins(1), &shared, 0);
        assert_eq!(
            rivals(&[first, second], false),
            Some([first.cluster, second.cluster])
        );
        assert_eq!(rivals(&[first, unconfirmed(second)], true), None);
        assert_eq!(rivals(&[first, stranger], false), None);
        assert_eq!(
            rivals(&[first, stranger], true),
            Some([first.cluster, stranger.cluster])
        );
        assert_eq!(rivals(&[first, rejoined], true), None);
    }
}

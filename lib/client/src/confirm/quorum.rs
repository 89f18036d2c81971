//! Decides whether the nodes' answers confirm a leader's tail. This module is pure.
//!
//! Suppose that a node leads in term 7, and a majority of its voters report term 7 or less. A leader of a later term needs a majority's
//! votes before it commits anything, and a node's term never falls. So no later leader had committed anything when the first of these
//! requests was sent, and the leader's tail covers all that was committed by then. The order of the answers does not matter. But an answer
//! to an earlier request proves nothing, because its node may have voted since.

use redoubt_types::{Offset, ReplId};
use std::collections::BTreeSet;

/// The journal's state at one moment. It covers everything that was acknowledged, or applied by any node, before the call that returned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfirmedTail {
    /// The end of the last whole transaction.
    pub tail: Offset,
    /// The newest replid of the lineage.
    pub replid: ReplId,
    /// Whether the lineage has only this replid.
    pub is_first_replid: bool,
    /// The revision of the servers' users and parameters.
    pub settings_revision: u64,
    /// The revision of the shard's slot record, or 0 if the journal is no shard.
    pub shard_revision: u64,
}

/// The answer of one node of the client's cluster.
pub(super) struct Answer {
    /// The client's index of the address that was asked. Two addresses may lead to the same node.
    pub(super) node: usize,
    pub(super) node_id: u64,
    pub(super) term: u64,
    /// Present if the node believes that it leads.
    pub(super) claim: Option<Claim>,
}

/// A leader's tail, and the voters that must confirm it.
pub(super) struct Claim {
    pub(super) tail: ConfirmedTail,
    /// Node ids. There are two sets while the membership changes, and each needs a majority.
    pub(super) voters: Vec<BTreeSet<u64>>,
}

impl Claim {
    fn has_voter(&self, node_id: u64) -> bool {
        self.voters.iter().any(|set| set.contains(&node_id))
    }

    fn is_confirmed_by(&self, node_ids: &BTreeSet<u64>) -> bool {
        let has_majority = |set: &BTreeSet<u64>| 2 * set.intersection(node_ids).count() > set.len();
        !self.voters.is_empty() && self.voters.iter().all(has_majority)
    }
}

/// Returns a tail that `answers` confirm, and the nodes whose answers are enough for that: the leader, and then the earliest voters.
pub(super) fn confirmed(answers: &[Answer]) -> Option<(ConfirmedTail, Vec<usize>)> {
    answers.iter().find_map(|leader| {
        let claim = leader.claim.as_ref()?;
        let mut voters = answers
            .iter()
            .filter(|answer| answer.term <= leader.term && claim.has_voter(answer.node_id));
        let (mut node_ids, mut nodes) = (BTreeSet::from([leader.node_id]), vec![leader.node]);
        while !claim.is_confirmed_by(&node_ids) {
            let voter = voters.next()?;
            if node_ids.insert(voter.node_id) {
                nodes.push(voter.node);
            }
        }
        Some((claim.tail, nodes))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE: &[&[u64]] = &[&[1, 2, 3]];

    fn follower(node_id: u64, term: u64) -> Answer {
        Answer {
            node: node_id as usize,
            node_id,
            term,
            claim: None,
        }
    }

    /// Returns the answer of a leader whose tail is 100 times its term.
    fn leader(node_id: u64, term: u64, voters: &[&[u64]]) -> Answer {
        let tail = ConfirmedTail {
            tail: Offset::new(100 * term),
            replid: ReplId::from_random([1; 20]),
            is_first_replid: true,
            settings_revision: 0,
            shard_revision: 0,
        };
        let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
        Answer {
            claim: Some(Claim { tail, voters }),
            ..follower(node_id, term)
        }
    }

    fn outcome(answers: &[Answer]) -> Option<(u64, Vec<usize>)> {
        confirmed(answers).map(|(confirmed, nodes)| (confirmed.tail.get(), nodes))
    }

    #[test]
    fn the_leader_and_the_earliest_voter_confirm_in_any_order() {
        assert_eq!(outcome(&[leader(1, 7, THREE)]), None);
        assert_eq!(outcome(&[follower(2, 7), follower(3, 7)]), None);
        let answers = [leader(1, 7, THREE), follower(2, 7)];
        assert_eq!(outcome(&answers), Some((700, vec![1, 2])));
        let answers = [follower(3, 6), follower(2, 7), leader(1, 7, THREE)];
        assert_eq!(outcome(&answers), Some((700, vec![1, 3])));
        assert_eq!(outcome(&[leader(1, 7, &[&[1]])]), Some((700, vec![1])));
    }

    #[test]
    fn h33_a_voter_of_a_later_term_confirms_only_the_later_leader() {
        assert_eq!(outcome(&[leader(1, 7, THREE), follower(2, 8)]), None);
        let answers = [leader(1, 7, THREE), leader(3, 8, THREE)];
        assert_eq!(outcome(&answers), Some((800, vec![3, 1])));
    }

    #[test]
    fn only_voters_count_and_each_counts_once() {
        let at_another_address = Answer {
            node: 8,
            ..leader(1, 7, THREE)
        };
        let learner = follower(9, 7);
        assert_eq!(outcome(&[leader(1, 7, THREE), at_another_address, learner]), None);
        let removed_leader = leader(4, 7, THREE);
        assert_eq!(outcome(&[removed_leader, follower(2, 7)]), None);
        assert_eq!(outcome(&[leader(1, 7, &[]), follower(2, 7)]), None);
    }

    #[test]
    fn both_voter_sets_must_confirm_while_the_membership_changes() {
        let mut answers = vec![leader(1, 2, &[&[1, 2, 3], &[3, 4, 5]])];
        for node_id in [2, 4, 5] {
            assert_eq!(outcome(&answers), None, "before node {node_id}");
            answers.push(follower(node_id, 2));
        }
        assert_eq!(outcome(&answers), Some((200, vec![1, 2, 4, 5])));
    }
}

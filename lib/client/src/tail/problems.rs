//! Remembers why each node can't serve a tail's position, and decides when no node can. This module is pure.

use crate::error::TailError;
use redoubt_types::{BootTime, Offset};
use std::time::Duration;

/// How long a tail waits for silent endpoints once a working cluster has trimmed its position. They may be former members. The wait
/// is short, because the tail's standby is unfit until it ends.
const TRIMMED_WAIT_MAX: Duration = Duration::from_secs(10);

/// The reason why a node can't serve the current position.
#[derive(Clone, Debug)]
pub(super) enum NodeProblem {
    Damaged(String),
    /// The node belongs to another cluster, or lacks the journal.
    Foreign,
    /// The node has trimmed the current position from its log.
    Trimmed {
        /// The offset at which its log now begins.
        beginning: Offset,
        /// Whether a quorum has confirmed the node's answer.
        is_confirmed: bool,
    },
    /// The node's log ends at the position, although a quorum has more. A removed node answers like that for ever.
    Behind,
    /// The node did not respond, or is not ready. This may be temporary, but a removed node may stay so for ever.
    Silent,
}

pub(super) struct Problems {
    pub(super) of_nodes: Vec<Option<NodeProblem>>,
    /// The position at which the problems were found.
    position: Offset,
    /// When a quorum first confirmed a node's answer that it has trimmed the position. Until then, the silent nodes may be the cluster.
    trimmed_since: Option<BootTime>,
}

impl Problems {
    pub(super) fn new(nodes: usize, position: Offset) -> Self {
        Problems {
            of_nodes: vec![None; nodes],
            position,
            trimmed_since: None,
        }
    }

    /// Records a problem. Silence does not replace a problem that is already known.
    pub(super) fn record(&mut self, node: usize, problem: NodeProblem, position: Offset, now: BootTime) {
        if self.position != position {
            *self = Problems::new(self.of_nodes.len(), position);
        }
        if matches!(problem, NodeProblem::Trimmed { is_confirmed, .. } if is_confirmed) {
            self.trimmed_since.get_or_insert(now);
        }
        if self.of_nodes[node].is_none() || !matches!(problem, NodeProblem::Silent) {
            self.of_nodes[node] = Some(problem);
        }
    }

    /// Returns an error if the position was trimmed and no node can serve it. Each node trims independently, so the tail first tries every
    /// node. It does not wait for a silent minority. It waits for a silent majority, but only for a while if a quorum works without it.
    pub(super) fn trimmed_error(&self, now: BootTime) -> Option<TailError> {
        let (mut earliest, mut has_quorum, mut silent) = (None::<Offset>, false, 0);
        for problem in self.of_nodes.iter().flatten() {
            match problem {
                NodeProblem::Trimmed {
                    beginning,
                    is_confirmed,
                } => {
                    earliest = Some(earliest.map_or(*beginning, |other| other.min(*beginning)));
                    has_quorum |= is_confirmed;
                }
                NodeProblem::Silent => silent += 1,
                NodeProblem::Damaged(_) | NodeProblem::Foreign | NodeProblem::Behind => {}
            }
        }
        let has_asked_most = self.of_nodes.iter().all(Option::is_some) && silent * 2 < self.of_nodes.len();
        let has_waited = has_quorum && now.since(self.trimmed_since?) >= TRIMMED_WAIT_MAX;
        let beginning = earliest.filter(|_| has_asked_most || has_waited)?;
        Some(TailError::BeforeBeginning { beginning })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a tail gives up after `seconds`, if node 0 has trimmed its position and `silent` of the other two nodes are silent.
    fn gives_up(is_confirmed: bool, silent: usize, seconds: u64) -> bool {
        let (position, beginning, began) = (Offset::new(5), Offset::new(9), BootTime::default());
        let mut problems = Problems::new(3, position);
        for node in 0..3 {
            let problem = match node == 0 || node > silent {
                true => NodeProblem::Trimmed {
                    beginning,
                    is_confirmed,
                },
                false => NodeProblem::Silent,
            };
            problems.record(node, problem, position, began);
        }
        problems
            .trimmed_error(began.plus(Duration::from_secs(seconds)))
            .is_some()
    }

    #[test]
    fn a_node_that_is_behind_does_not_count_as_silent() {
        let (position, beginning, now) = (Offset::new(5), Offset::new(9), BootTime::default());
        let mut problems = Problems::new(3, position);
        problems.record(0, NodeProblem::Behind, position, now);
        problems.record(1, NodeProblem::Silent, position, now);
        assert!(problems.trimmed_error(now).is_none());
        let is_confirmed = true;
        problems.record(
            2,
            NodeProblem::Trimmed {
                beginning,
                is_confirmed,
            },
            position,
            now,
        );
        assert!(problems.trimmed_error(now).is_some());
    }

    #[test]
    fn the_wait_for_silent_nodes_begins_when_a_quorum_works() {
        let (position, beginning, began) = (Offset::new(5), Offset::new(9), BootTime::default());
        let trimmed = |is_confirmed| NodeProblem::Trimmed {
            beginning,
            is_confirmed,
        };
        let (mut problems, returned) = (Problems::new(3, position), began.plus(2 * TRIMMED_WAIT_MAX));
        problems.record(0, trimmed(false), position, began);
        problems.record(1, NodeProblem::Silent, position, began);
        problems.record(2, NodeProblem::Silent, position, began);
        problems.record(0, trimmed(true), position, returned);
        assert!(problems.trimmed_error(returned).is_none());
        assert!(problems.trimmed_error(returned.plus(TRIMMED_WAIT_MAX)).is_some());
    }

    #[test]
    fn a_tail_does_not_wait_for_ever_for_former_members() {
        assert!(gives_up(false, 1, 0), "a silent minority");
        assert!(!gives_up(true, 2, 9) && gives_up(true, 2, 10));
        assert!(
            !gives_up(false, 2, 3600),
            "without a quorum, the silent nodes may be the cluster"
        );
    }
}

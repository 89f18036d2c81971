//! Decides which node to ask next.
//!
//! The order is: the presumed leader, the node that responded last, then the rest in turn. A node names the leader in a *hint*. The client
//! backs off from a node that failed, for a time that doubles with each further failure. After that time it may try the node again, and the
//! first response resets the backoff.
//!
//! This module is pure: it knows no socket, clock or endpoint name. A node is an index. The configured nodes come first, followed by nodes
//! that other nodes have named.

use redoubt_types::BootTime;
use redoubt_types::limits::{MASK_MAX, MASK_MIN, ROUND_PAUSE_MAX, ROUND_PAUSE_MIN};
use std::time::Duration;

#[derive(Clone, Debug, Default)]
struct NodeHealth {
    /// The number of consecutive failures.
    failures: u32,
    masked_until: Option<BootTime>,
    /// Whether the node has ever responded.
    reached: bool,
}

/// The known health of every node.
#[derive(Clone, Debug)]
pub(crate) struct Health {
    nodes: Vec<NodeHealth>,
    /// The presumed leader. It was named *after* its last failure, so the hint is newer than its backoff.
    leader: Option<usize>,
    /// The node that responded last.
    preferred: usize,
}

fn doubled(min: Duration, max: Duration, times: u32) -> Duration {
    min.saturating_mul(1 << times.min(16)).min(max)
}

impl Health {
    /// Starts with `nodes` healthy nodes, of which `first` is tried first.
    pub(crate) fn new(nodes: usize, first: usize) -> Self {
        Health {
            nodes: vec![NodeHealth::default(); nodes],
            leader: None,
            preferred: first,
        }
    }

    /// Adds a node at the end.
    pub(crate) fn grow(&mut self) {
        self.nodes.push(NodeHealth::default());
    }

    /// Records that the node responded, even if it refused.
    pub(crate) fn answered(&mut self, node: usize) {
        self.nodes[node] = NodeHealth {
            reached: true,
            ..NodeHealth::default()
        };
        self.preferred = node;
    }

    /// Whether the node has ever responded.
    pub(crate) fn was_reached(&self, node: usize) -> bool {
        self.nodes[node].reached
    }

    /// Records a failure, and returns the end of the node's backoff. The node stops being the presumed leader until another node names it
    /// again.
    pub(crate) fn failed(&mut self, node: usize, now: BootTime) -> BootTime {
        let n = &mut self.nodes[node];
        let until = now.plus(doubled(MASK_MIN, MASK_MAX, n.failures));
        n.failures = n.failures.saturating_add(1);
        n.masked_until = Some(until);
        self.not_leader(node);
        until
    }

    /// Records that `leader` was named as the leader, or acted as the leader.
    pub(crate) fn leader_is(&mut self, leader: usize) {
        self.leader = Some(leader);
    }

    /// Returns the presumed leader.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.leader
    }

    /// Records that the node is not the leader.
    pub(crate) fn not_leader(&mut self, node: usize) {
        if self.leader == Some(node) {
            self.leader = None;
        }
    }

    /// Whether the client is backing off from the node at `now`.
    pub(crate) fn is_masked(&self, node: usize, now: BootTime) -> bool {
        self.nodes[node].masked_until.is_some_and(|until| now < until)
    }
}

/// The kind of node that a search needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Want {
    /// The leader. Any other node can name it.
    Leader,
    /// Any node.
    Any,
}

/// The next step of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Ask this node.
    Node(usize),
    /// All eligible nodes have been asked. Wait, and then begin a new round.
    Pause(Duration),
}

/// A search for a node. It runs in rounds, and asks each node at most once per round.
#[derive(Clone, Debug)]
pub(crate) struct Hunt {
    want: Want,
    /// The number of configured nodes. Other nodes come last, because a leader hint may be an address that only nodes can reach.
    configured: usize,
    tried: Vec<bool>,
    rounds: u32,
}

impl Hunt {
    /// Starts a search at its first round.
    pub(crate) fn new(want: Want, nodes: usize) -> Self {
        Hunt {
            want,
            configured: nodes,
            tried: vec![false; nodes],
            rounds: 0,
        }
    }

    /// Returns the next step, given the nodes' health at `now`.
    pub(crate) fn next(&mut self, health: &Health, now: BootTime) -> Next {
        self.tried.resize(health.nodes.len().max(self.tried.len()), false);
        // The client asks a presumed leader even during its backoff. `failed` clears the presumed leader, so the hint is newer than the
        // failure.
        if self.want == Want::Leader
            && let Some(leader) = health.leader
            && !self.tried[leader]
        {
            self.tried[leader] = true;
            return Next::Node(leader);
        }
        let configured = self.configured;
        let in_turn = (0..configured).map(|i| (health.preferred + i) % configured);
        for node in in_turn.chain(configured..self.tried.len()) {
            if !self.tried[node] && !health.is_masked(node, now) {
                self.tried[node] = true;
                return Next::Node(node);
            }
        }
        let pause = doubled(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX, self.rounds);
        self.rounds += 1;
        self.tried.fill(false);
        Next::Pause(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime::new(Duration::from_millis(ms))
    }

    fn round(hunt: &mut Hunt, health: &Health, now: BootTime) -> Vec<usize> {
        let mut nodes = Vec::new();
        while let Next::Node(n) = hunt.next(health, now) {
            nodes.push(n);
        }
        nodes
    }

    #[test]
    fn every_node_is_asked_once_a_round_beginning_with_the_one_that_answered_last() {
        let mut health = Health::new(3, 1);
        assert_eq!(round(&mut Hunt::new(Want::Any, 3), &health, at(0)), [1, 2, 0]);
        health.answered(2);
        let mut hunt = Hunt::new(Want::Any, 3);
        assert_eq!(round(&mut hunt, &health, at(0)), [2, 0, 1]);
        assert_eq!(round(&mut hunt, &health, at(0)), [2, 0, 1]);
    }

    #[test]
    fn a_failing_node_is_masked_ever_longer_up_to_a_cap_then_tried_again_and_welcomed_back() {
        let mut health = Health::new(2, 0);
        let mut now = at(0);
        let mut masks = Vec::new();
        for _ in 0..8 {
            let until = health.failed(0, now);
            masks.push(until.since(now).as_millis());
            assert!(health.is_masked(0, now));
            assert_eq!(round(&mut Hunt::new(Want::Any, 2), &health, now), [1]);
            now = until;
            assert_eq!(
                round(&mut Hunt::new(Want::Any, 2), &health, now),
                [0, 1],
                "probed when the mask ends"
            );
        }
        assert_eq!(masks, [50, 100, 200, 400, 800, 1600, 2000, 2000]);
        health.answered(0);
        let until = health.failed(0, now);
        assert_eq!(until.since(now), MASK_MIN, "an answer clears the record");
    }

    #[test]
    fn the_leader_is_asked_first_and_a_new_hint_within_the_round_is_followed() {
        let mut health = Health::new(3, 0);
        health.leader_is(2);
        let mut hunt = Hunt::new(Want::Leader, 3);
        assert_eq!(hunt.next(&health, at(0)), Next::Node(2));
        health.not_leader(2);
        health.leader_is(1);
        assert_eq!(hunt.next(&health, at(0)), Next::Node(1));
        health.leader_is(2);
        assert_eq!(
            hunt.next(&health, at(0)),
            Next::Node(0),
            "no node is asked twice in a round"
        );
    }

    #[test]
    fn a_dead_leader_is_forgotten_but_a_later_hint_overrides_its_mask() {
        let mut health = Health::new(3, 0);
        health.leader_is(2);
        health.failed(2, at(0));
        assert_eq!(round(&mut Hunt::new(Want::Leader, 3), &health, at(1)), [0, 1]);
        health.leader_is(2);
        assert_eq!(Hunt::new(Want::Leader, 3).next(&health, at(1)), Next::Node(2));
    }

    #[test]
    fn who_is_not_configured_is_asked_last_until_it_led() {
        let mut health = Health::new(2, 1);
        health.grow();
        assert_eq!(round(&mut Hunt::new(Want::Leader, 2), &health, at(0)), [1, 0, 2]);
        assert!(!health.was_reached(2));
        health.answered(2);
        health.leader_is(2);
        assert_eq!(round(&mut Hunt::new(Want::Leader, 2), &health, at(0)), [2, 0, 1]);
        health.failed(2, at(0));
        assert!(health.was_reached(2));
    }

    #[test]
    fn pauses_between_rounds_grow_up_to_a_cap_also_when_all_nodes_are_masked() {
        let mut health = Health::new(2, 0);
        health.failed(0, at(0));
        health.failed(1, at(0));
        let mut hunt = Hunt::new(Want::Leader, 2);
        let pauses: Vec<_> = (0..6).map(|_| hunt.next(&health, at(1))).collect();
        let ms = |n| Next::Pause(Duration::from_millis(n));
        assert_eq!(pauses, [ms(20), ms(40), ms(80), ms(160), ms(250), ms(250)]);
        assert_eq!(hunt.next(&health, at(50)), Next::Node(0));
    }
}

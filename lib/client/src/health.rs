//! Decides which node to ask next.
//!
//! The client first asks the presumed leader, then the node that responded last, then the other nodes in turn. When a response names the
//! leader, that name is called a *hint*. After a node fails, the client skips it for a time (the backoff), which doubles with each further
//! failure. After that time the client may try the node again, and the first response resets the backoff.
//!
//! This module does no I/O and reads no clock. It identifies a node by an index, not by an endpoint name. The configured nodes have the
//! lowest indexes, followed by the nodes that other nodes have named.

use redoubt_env::backoff;
use redoubt_types::BootTime;
use redoubt_types::limits::{NODE_BACKOFF_MAX, NODE_BACKOFF_MIN, ROUND_PAUSE_MAX, ROUND_PAUSE_MIN};
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Clone, Debug, Default)]
struct NodeHealth {
    /// The number of consecutive failures.
    failures: u32,
    backoff_until: Option<BootTime>,
    /// Whether the node has ever responded.
    reached: bool,
    /// Whether the last failure was a final refusal, for example because the journal is deleted.
    refuses: bool,
}

/// The known health of every node.
#[derive(Clone, Debug)]
pub(crate) struct Health {
    nodes: Vec<NodeHealth>,
    /// The presumed leader. A failure of that node clears this field, so the hint is always newer than the node's last failure.
    leader: Option<usize>,
    /// The configured node at which a search begins. It is the node that responded last, unless a failure has moved it on since.
    preferred: usize,
    /// The number of configured nodes.
    configured: usize,
}

impl Health {
    /// Starts with `nodes` healthy nodes, of which `first` is tried first.
    pub(crate) fn new(nodes: usize, first: usize) -> Self {
        Health {
            nodes: vec![NodeHealth::default(); nodes],
            leader: None,
            preferred: first,
            configured: nodes,
        }
    }

    /// Adds a node at the end.
    pub(crate) fn add_node(&mut self) {
        self.nodes.push(NodeHealth::default());
    }

    /// Records that the node responded. A refusal also counts as a response.
    pub(crate) fn record_response(&mut self, node: usize) {
        self.nodes[node] = NodeHealth {
            reached: true,
            ..NodeHealth::default()
        };
        self.preferred = node % self.configured;
    }

    /// Whether the node has ever responded.
    pub(crate) fn was_reached(&self, node: usize) -> bool {
        self.nodes[node].reached
    }

    /// Records a failure, and returns the end of the node's backoff. The node stops being the presumed leader until another node names it
    /// again.
    pub(crate) fn record_failure(&mut self, node: usize, now: BootTime) -> BootTime {
        let n = &mut self.nodes[node];
        let until = now.plus(backoff(NODE_BACKOFF_MIN, NODE_BACKOFF_MAX, n.failures));
        n.failures = n.failures.saturating_add(1);
        (n.backoff_until, n.refuses) = (Some(until), false);
        // A silent node can use up a request's whole deadline. The next search must not begin at that node again, or at the node that has
        // named it as the leader. Otherwise rare requests would never reach another node.
        if self.preferred == node || self.leader == Some(node) {
            self.preferred = (self.preferred + 1) % self.configured;
        }
        self.record_not_leader(node);
        until
    }

    /// Records that the node's last failure was a final refusal.
    pub(crate) fn record_final_refusal(&mut self, node: usize) {
        self.nodes[node].refuses = true;
    }

    /// Records that `leader` was named as the leader, or acted as the leader.
    pub(crate) fn set_leader(&mut self, leader: usize) {
        self.leader = Some(leader);
    }

    /// Returns the presumed leader.
    pub(crate) fn leader(&self) -> Option<usize> {
        self.leader
    }

    /// Records that the node is not the leader.
    pub(crate) fn record_not_leader(&mut self, node: usize) {
        if self.leader == Some(node) {
            self.leader = None;
        }
    }

    /// Returns all nodes in the order in which a search asks them. A node that has failed comes after the others, and the latest failure
    /// comes last. Otherwise two silent nodes could use up the deadline of every request. Among equals, a node that is known only from a hint
    /// comes last, because a hint may hold an address that other nodes can reach but this client cannot.
    fn nodes_in_turn(&self) -> Vec<usize> {
        let configured = (self.preferred..self.configured).chain(0..self.preferred);
        let mut nodes = Vec::from_iter(configured.chain(self.configured..self.nodes.len()));
        nodes.sort_by_key(|node| self.nodes[*node].backoff_until);
        nodes
    }

    /// Whether the client is backing off from the node at `now`.
    pub(crate) fn is_backing_off(&self, node: usize, now: BootTime) -> bool {
        self.nodes[node].backoff_until.is_some_and(|until| now < until)
    }
}

/// The kind of node that a search needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SearchTarget {
    /// The search needs the leader. Any other node can say which node leads.
    Leader,
    /// Any node.
    Any,
}

/// The next step of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SearchStep {
    /// Ask this node.
    Node(usize),
    /// All eligible nodes have been asked. Wait, and then begin a new round.
    Pause(Duration),
}

/// A search for a node. It runs in rounds, and asks each node at most once per round.
#[derive(Clone, Debug)]
pub(crate) struct NodeSearch {
    target: SearchTarget,
    tried: BTreeSet<usize>,
    rounds: u32,
}

impl NodeSearch {
    /// Starts a search at its first round.
    pub(crate) fn new(target: SearchTarget) -> Self {
        NodeSearch {
            target,
            tried: BTreeSet::new(),
            rounds: 0,
        }
    }

    /// Returns the next step, given the nodes' health at `now`.
    pub(crate) fn next(&mut self, health: &Health, now: BootTime) -> SearchStep {
        // The client asks a presumed leader even during its backoff. `record_failure` clears the presumed leader, so the hint is newer than the
        // failure.
        if self.target == SearchTarget::Leader
            && let Some(leader) = health.leader
            && self.tried.insert(leader)
        {
            return SearchStep::Node(leader);
        }
        for node in health.nodes_in_turn() {
            if self.tried.contains(&node) {
                continue;
            }
            // Each request must learn of a final refusal itself. Otherwise one task could renew the backoff for ever, and all other tasks
            // would take a deleted journal for an unavailable one.
            if !health.is_backing_off(node, now) || (self.rounds == 0 && health.nodes[node].refuses) {
                self.tried.insert(node);
                return SearchStep::Node(node);
            }
        }
        let pause = backoff(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX, self.rounds);
        self.rounds += 1;
        self.tried.clear();
        SearchStep::Pause(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use SearchTarget::{Any, Leader};

    fn at(ms: u64) -> BootTime {
        BootTime::new(Duration::from_millis(ms))
    }

    fn round(search: &mut NodeSearch, health: &Health, now: BootTime) -> Vec<usize> {
        let mut nodes = Vec::new();
        while let SearchStep::Node(n) = search.next(health, now) {
            nodes.push(n);
        }
        nodes
    }

    fn first_round(target: SearchTarget, health: &Health, now: BootTime) -> Vec<usize> {
        round(&mut NodeSearch::new(target), health, now)
    }

    #[test]
    fn a_round_asks_each_node_once_starting_with_the_last_responder() {
        let mut health = Health::new(3, 1);
        assert_eq!(first_round(Any, &health, at(0)), [1, 2, 0]);
        health.record_response(2);
        let mut search = NodeSearch::new(Any);
        assert_eq!(round(&mut search, &health, at(0)), [2, 0, 1]);
        assert_eq!(round(&mut search, &health, at(0)), [2, 0, 1]);
    }

    #[test]
    fn a_node_whose_backoff_ends_within_a_round_does_not_go_before_the_others() {
        let mut health = Health::new(3, 0);
        health.record_response(2);
        health.record_failure(0, at(0));
        let mut search = NodeSearch::new(Any);
        assert_eq!(search.next(&health, at(0)), SearchStep::Node(2));
        // Node 2 takes two seconds to time out.
        assert_eq!(round(&mut search, &health, at(2000)), [1, 0]);
    }

    #[test]
    fn silent_endpoints_do_not_keep_a_search_from_a_leader_that_it_has_never_reached() {
        let mut health = Health::new(3, 0);
        health.add_node();
        // Node 0 names node 3 as the leader. Each search has time for one silent node.
        let silent_nodes = [0, 5000, 10_000, 15_000].map(|millis| {
            let node = first_round(Leader, &health, at(millis))
                .into_iter()
                .find(|node| *node != 0)
                .unwrap();
            health.record_response(0);
            health.record_failure(node, at(millis + 2000));
            node
        });
        assert_eq!(silent_nodes, [1, 2, 3, 1]);
    }

    #[test]
    fn each_search_asks_a_node_that_refuses_for_good_once() {
        let mut health = Health::new(2, 0);
        health.record_failure(0, at(0));
        health.record_failure(1, at(0));
        health.record_final_refusal(1);
        let mut search = NodeSearch::new(Any);
        assert_eq!(round(&mut search, &health, at(0)), [1]);
        assert_eq!(round(&mut search, &health, at(0)), [0; 0]);
    }

    #[test]
    fn searches_that_have_time_for_only_one_node_ask_each_node_in_turn() {
        let mut health = Health::new(3, 1);
        let first_nodes = [0, 5000, 10_000, 15_000].map(|millis| {
            let node = first_round(Leader, &health, at(millis))[0];
            health.record_failure(node, at(millis + 2000));
            node
        });
        assert_eq!(first_nodes, [1, 2, 0, 1]);
    }

    #[test]
    fn a_node_that_names_a_silent_leader_does_not_stay_first() {
        let mut health = Health::new(3, 0);
        health.add_node();
        health.record_response(0);
        health.set_leader(3);
        health.record_failure(3, at(0));
        assert_eq!(first_round(Leader, &health, at(5000)), [1, 2, 0, 3]);
    }

    #[test]
    fn backoff_doubles_up_to_a_cap_and_a_response_resets_it() {
        let mut health = Health::new(2, 0);
        let mut now = at(0);
        let mut backoffs = Vec::new();
        for _ in 0..8 {
            let until = health.record_failure(0, now);
            backoffs.push(until.since(now).as_millis());
            assert!(health.is_backing_off(0, now));
            assert_eq!(first_round(Any, &health, now), [1]);
            now = until;
            let asked = first_round(Any, &health, now);
            assert_eq!(asked, [1, 0], "the node is asked again after its backoff");
        }
        assert_eq!(backoffs, [50, 100, 200, 400, 800, 1600, 2000, 2000]);
        health.record_response(0);
        let until = health.record_failure(0, now);
        assert_eq!(until.since(now), NODE_BACKOFF_MIN, "an answer clears the record");
    }

    #[test]
    fn the_leader_is_asked_first_and_a_new_hint_within_the_round_is_followed() {
        let mut health = Health::new(3, 0);
        health.set_leader(2);
        let mut search = NodeSearch::new(Leader);
        assert_eq!(search.next(&health, at(0)), SearchStep::Node(2));
        health.record_not_leader(2);
        health.set_leader(1);
        assert_eq!(search.next(&health, at(0)), SearchStep::Node(1));
        health.set_leader(2);
        let next = search.next(&health, at(0));
        assert_eq!(next, SearchStep::Node(0), "no node is asked twice in a round");
    }

    #[test]
    fn a_dead_leader_is_forgotten_but_a_later_hint_overrides_its_backoff() {
        let mut health = Health::new(3, 0);
        health.set_leader(2);
        health.record_failure(2, at(0));
        assert_eq!(first_round(Leader, &health, at(1)), [1, 0]);
        health.set_leader(2);
        assert_eq!(NodeSearch::new(Leader).next(&health, at(1)), SearchStep::Node(2));
    }

    #[test]
    fn an_unconfigured_node_is_asked_last_until_it_leads() {
        let mut health = Health::new(2, 1);
        health.add_node();
        assert_eq!(first_round(Leader, &health, at(0)), [1, 0, 2]);
        assert!(!health.was_reached(2));
        health.record_response(2);
        health.set_leader(2);
        assert_eq!(first_round(Leader, &health, at(0)), [2, 0, 1]);
        health.record_failure(2, at(0));
        assert!(health.was_reached(2));
    }

    #[test]
    fn pauses_between_rounds_grow_up_to_a_cap_when_all_nodes_fail() {
        let mut health = Health::new(2, 0);
        health.record_failure(0, at(0));
        health.record_failure(1, at(0));
        let mut search = NodeSearch::new(Leader);
        let pauses: Vec<_> = (0..6).map(|_| search.next(&health, at(1))).collect();
        let ms = |n| SearchStep::Pause(Duration::from_millis(n));
        assert_eq!(pauses, [ms(20), ms(40), ms(80), ms(160), ms(250), ms(250)]);
        assert_eq!(search.next(&health, at(50)), SearchStep::Node(0));
    }
}

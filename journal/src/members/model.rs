//! Checks that no interleaving of membership changes on a few nodes loses a committed entry.
//!
//! This is a model of openraft's Raft. Its leaders choose their steps with the production code ([`next_step`]). Each node has a term and a
//! log. A configuration takes effect as soon as it is in a node's log, committed or not. In every state:
//!
//! - Any node may be elected by any majority that grants its vote.
//! - A leader may write, take the next step of any requested change, or send one more entry to one follower.
//! - A deposed leader may continue until it learns of the new term.
//!
//! The model represents a crash as a leader that takes no further step. An administrator may repeat the command for a membership change.
//! To represent such a repetition, the model lets the same leader or another leader take a step of that change later.
//!
//! When a rule is deliberately broken, the search must find a lost entry. This shows that the search covers the right cases.

use super::plan::{Change, MembershipView, Step, next_step};
use crate::raft::types::{Peer, has_joint_majority};
use crate::storage::SeedMember;
use redoubt_types::NodeId;
use std::collections::{BTreeSet, VecDeque};

/// A set of the nodes 0 to 7, with one bit each.
type NodeSet = u8;

fn ids(nodes: NodeSet) -> impl Iterator<Item = u64> {
    (0..8).filter(move |id| nodes >> id & 1 == 1)
}

fn node_set(ids: impl IntoIterator<Item = u64>) -> NodeSet {
    ids.into_iter().fold(0, |set, id| set | 1 << id)
}

/// A membership: the voters, the previous voters during a half-done change, and the learners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Config {
    previous_voters: Option<NodeSet>,
    voters: NodeSet,
    learners: NodeSet,
}

impl Config {
    fn all_members(self) -> NodeSet {
        self.previous_voters.unwrap_or(0) | self.voters | self.learners
    }

    /// The previous voters, if there are any, and the voters.
    fn voter_sets(self) -> impl Iterator<Item = NodeSet> {
        self.previous_voters.into_iter().chain([self.voters])
    }

    /// Whether `nodes` are a majority of the voters, and of the previous voters if there are any.
    fn is_quorum(self, nodes: NodeSet) -> bool {
        let sets: Vec<BTreeSet<u64>> = self.voter_sets().map(|s| ids(s).collect()).collect();
        has_joint_majority(&sets, |id| nodes >> id & 1 == 1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Payload {
    Blank,
    Write,
    Members(Config),
}

type Entry = (u8, Payload);

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    term: u8,
    log: Vec<Entry>,
    /// Set while the node believes that it leads. It holds the number of committed entries in the node's log, and the number of entries
    /// that each node has received from that log.
    leader_state: Option<(usize, [u8; 5])>,
}

impl Node {
    fn config(&self) -> Option<(usize, Config)> {
        let mut newest_first = self.log.iter().enumerate().rev();
        newest_first.find_map(|(i, (_, payload))| match payload {
            Payload::Members(config) => Some((i, *config)),
            _ => None,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClusterState {
    nodes: [Node; 5],
    writes_left: u8,
    /// All entries that were ever committed. The writes among them count as acknowledged.
    committed: Vec<Entry>,
}

/// The scenario to explore, and the rules that hold in it.
#[derive(Clone)]
struct Rules {
    voters: NodeSet,
    changes: Vec<Change>,
    term_max: u8,
    /// A leader makes no more membership changes once its log has this many entries. Otherwise two opposite changes would undo each other
    /// for ever.
    entries_max: usize,
    /// Whether a change of voters uses joint consensus, in which a quorum needs a majority of both the old and the new voters.
    joint: bool,
    /// Whether a leader waits until the previous membership change is committed before it writes the next one.
    one_at_a_time: bool,
}

fn peer(id: u64) -> Peer {
    Peer {
        name: format!("n{id}"),
        address: format!("h:{id}"),
    }
}

fn member(id: u64) -> SeedMember {
    SeedMember {
        // The model's ids begin at 0, but node ids begin at 1.
        node: NodeId::new(id + 1).unwrap(),
        name: peer(id).name,
        address: peer(id).address,
    }
}

/// The membership that the next step of `change` writes, if it writes any.
fn config_after_step(config: Config, change: &Change, rules: &Rules) -> Option<Config> {
    let to_node_ids = |set: NodeSet| ids(set).map(|id| id + 1).collect::<BTreeSet<u64>>();
    let to_model_ids = |set: BTreeSet<u64>| node_set(set.into_iter().map(|id| id - 1));
    let membership = MembershipView {
        configs: config.voter_sets().map(to_node_ids).collect(),
        members: ids(config.all_members()).map(|id| (id + 1, peer(id))).collect(),
    };
    let step = next_step(&membership, change, |_| true).ok()?;
    let learners = config.learners;
    Some(match step {
        Step::Done | Step::SetAddress(..) => return None,
        Step::Finish(voters) => Config {
            previous_voters: None,
            voters: to_model_ids(voters),
            learners,
        },
        Step::AddLearner(id, _) => Config {
            learners: learners | 1 << (id - 1),
            ..config
        },
        Step::RemoveLearner(id) => Config {
            learners: learners & !(1 << (id - 1)),
            ..config
        },
        Step::SetVoters { voters, .. } => {
            let voters = to_model_ids(voters);
            Config {
                previous_voters: rules.joint.then_some(config.voters),
                voters,
                learners: learners & !voters,
            }
        }
    })
}

impl ClusterState {
    fn new(rules: &Rules) -> ClusterState {
        let config = Config {
            previous_voters: None,
            voters: rules.voters,
            learners: 0,
        };
        let first = (0, Payload::Members(config));
        let node = |id: u64| Node {
            log: if rules.voters >> id & 1 == 1 {
                vec![first]
            } else {
                Vec::new()
            },
            ..Node::default()
        };
        ClusterState {
            nodes: [0, 1, 2, 3, 4].map(node),
            writes_left: 1,
            committed: vec![first],
        }
    }

    /// Returns all successor states. If a successor loses a committed entry, returns an error that describes the entry.
    fn successors(&self, rules: &Rules) -> Result<Vec<ClusterState>, String> {
        let mut next = Vec::new();
        for id in 0..self.nodes.len() {
            self.add_elections(id, rules, &mut next)?;
            if self.nodes[id].leader_state.is_some() {
                self.add_leader_steps(id, rules, &mut next)?;
            }
        }
        Ok(next)
    }

    fn add_elections(&self, id: usize, rules: &Rules, next: &mut Vec<ClusterState>) -> Result<(), String> {
        let node = &self.nodes[id];
        let (Some((_, config)), term) = (node.config(), node.term + 1) else {
            return Ok(());
        };
        if term > rules.term_max {
            return Ok(());
        }
        let up_to_date = |other: &Node| {
            let key = |log: &[Entry]| (log.last().map(|(term, _)| *term), log.len());
            key(&node.log) >= key(&other.log)
        };
        let me = 1 << id;
        let grants = |other: u64| {
            let o = &self.nodes[other as usize];
            other as usize != id && o.term < term && up_to_date(o)
        };
        let voters = config.previous_voters.unwrap_or(0) | config.voters;
        let possible_voters = node_set(ids(voters & !me).filter(|other| grants(*other)));
        // Try every minimal majority, that is, every majority that needs all of its votes.
        for others in (0..=possible_voters).filter(|set| set & !possible_voters == 0) {
            let granted = others | me;
            let spare = ids(others).any(|other| config.is_quorum(granted & !(1 << other)));
            if !config.is_quorum(granted) || spare {
                continue;
            }
            let mut cluster = self.clone();
            for voter in ids(granted) {
                cluster.nodes[voter as usize].term = term;
                cluster.nodes[voter as usize].leader_state = None;
            }
            let leader = &mut cluster.nodes[id];
            if !leader.log.starts_with(&self.committed) {
                return Err(format!("node {id} leads without {:?}: {self:?}", self.committed));
            }
            leader.log.push((term, Payload::Blank));
            let mut log_lengths = [0; 5];
            log_lengths[id] = leader.log.len() as u8;
            leader.leader_state = Some((0, log_lengths));
            next.push(cluster);
        }
        Ok(())
    }

    fn add_leader_steps(&self, id: usize, rules: &Rules, next: &mut Vec<ClusterState>) -> Result<(), String> {
        let node = &self.nodes[id];
        let (Some((committed, log_lengths)), Some((config_at, config))) = (node.leader_state, node.config())
        else {
            return Ok(());
        };
        let mut append = |payload: Payload, writes: u8| {
            let mut cluster = self.clone();
            let leader = &mut cluster.nodes[id];
            leader.log.push((leader.term, payload));
            let mut log_lengths = log_lengths;
            log_lengths[id] = leader.log.len() as u8;
            leader.leader_state = Some((committed, log_lengths));
            cluster.writes_left = writes;
            next.push(cluster);
        };
        // As in `Consensus::leading`, the leader must have applied an entry of its own term.
        let settled = committed
            .checked_sub(1)
            .is_some_and(|last| node.log[last].0 == node.term);
        if settled && self.writes_left > 0 {
            append(Payload::Write, self.writes_left - 1);
        }
        if settled && node.log.len() < rules.entries_max && (config_at < committed || !rules.one_at_a_time) {
            for change in &rules.changes {
                if let Some(config) = config_after_step(config, change, rules) {
                    append(Payload::Members(config), self.writes_left);
                }
            }
        }
        for to in ids(config.all_members())
            .map(|to| to as usize)
            .filter(|to| *to != id)
        {
            let follower = &self.nodes[to];
            if follower.term > node.term || usize::from(log_lengths[to]) == node.log.len() {
                continue;
            }
            let pairs = follower.log.iter().zip(&node.log);
            let common_prefix = pairs.take_while(|(a, b)| a == b).count();
            let mut cluster = self.clone();
            let follower = &mut cluster.nodes[to];
            follower.term = node.term;
            follower.leader_state = None;
            if common_prefix < node.log.len() {
                follower.log.truncate(common_prefix);
                follower.log.push(node.log[common_prefix]);
            }
            let mut log_lengths = log_lengths;
            log_lengths[to] = (common_prefix + 1).min(node.log.len()) as u8;
            cluster.nodes[id].leader_state = Some((committed, log_lengths));
            cluster.commit(id, config)?;
            next.push(cluster);
        }
        Ok(())
    }

    /// Commits the longest prefix of the leader's log that is stored on a majority. The prefix must end with an entry of the leader's own
    /// term.
    fn commit(&mut self, id: usize, config: Config) -> Result<(), String> {
        let node = &mut self.nodes[id];
        let Some((committed, log_lengths)) = node.leader_state else {
            return Ok(());
        };
        let carried = |end: usize| {
            config.is_quorum(node_set(
                (0..5).filter(|n| usize::from(log_lengths[*n as usize]) >= end),
            ))
        };
        let mut ends = (committed + 1..=node.log.len()).rev();
        let Some(end) = ends.find(|end| node.log[end - 1].0 == node.term && carried(*end)) else {
            return Ok(());
        };
        node.leader_state = Some((end, log_lengths));
        let log = node.log[..end].to_vec();
        let shorter = log.len().min(self.committed.len());
        if log[..shorter] != self.committed[..shorter] {
            return Err(format!("{:?} was committed, and then {log:?}", self.committed));
        }
        if log.len() > self.committed.len() {
            self.committed = log;
        }
        Ok(())
    }
}

/// Visits every state, and returns their number.
fn explore(rules: &Rules) -> Result<usize, String> {
    let first = ClusterState::new(rules);
    let mut seen = BTreeSet::from([first.clone()]);
    let mut queue = VecDeque::from([first]);
    while let Some(cluster) = queue.pop_front() {
        for next in cluster.successors(rules)? {
            if seen.insert(next.clone()) {
                queue.push_back(next);
            }
        }
    }
    Ok(seen.len())
}

fn replace() -> Rules {
    Rules {
        voters: 0b0111,
        changes: vec![Change::Replace {
            old: "n0".into(),
            new: member(3),
        }],
        term_max: 2,
        entries_max: usize::MAX,
        joint: true,
        one_at_a_time: true,
    }
}

#[test]
fn no_interleaving_of_membership_changes_loses_a_committed_entry() {
    let two = Rules {
        voters: 0b0011,
        changes: vec![Change::Add(member(2)), Change::Remove("n0".into())],
        ..replace()
    };
    let outdated = Rules {
        entries_max: 6,
        voters: 0b0011,
        changes: vec![
            Change::Align(vec![member(1), member(2)]),
            Change::Align(vec![member(1)]),
        ],
        ..replace()
    };
    for (name, rules) in [
        ("a replacement", replace()),
        ("an alignment beside an outdated one", outdated),
        ("two changes at once", two),
    ] {
        let states = explore(&rules).unwrap_or_else(|lost| panic!("{name}: {lost}"));
        println!("{name}: {states} states");
        assert!(states > 1000, "{name}: {states} states");
    }
}

#[test]
fn catches_voters_that_change_in_one_step() {
    let rules = Rules {
        joint: false,
        ..replace()
    };
    assert!(
        explore(&rules).is_err(),
        "the old majority and the new one need not meet"
    );
}

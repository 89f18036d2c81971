//! Checks that no interleaving of membership changes on a few nodes loses a committed entry.
//!
//! This is a model of openraft's Raft, driven by the real steps of a leader ([`next_step`]). Each node has a term and a log. A
//! configuration takes effect as soon as it is in a node's log, committed or not. In every state:
//!
//! - Any node may be elected by any majority that grants its vote.
//! - A leader may write, take the next step of any requested change, or send one more entry to one follower.
//! - A deposed leader may continue until it learns of the new term.
//!
//! The model represents a crash as a leader that takes no further step. It represents a repeated command as a step that comes later, or
//! from another leader.
//!
//! When a rule is deliberately broken, the search must find a lost entry. This shows that the search covers the right cases.

use super::plan::{Change, Roll, Step, next_step};
use crate::raft::types::{Peer, carried};
use crate::storage::SeedMember;
use redoubt_types::NodeId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A set of the nodes 0 to 7, with one bit each.
type Nodes = u8;

fn ids(nodes: Nodes) -> impl Iterator<Item = u64> {
    (0..8).filter(move |id| nodes >> id & 1 == 1)
}

fn mask(ids: impl IntoIterator<Item = u64>) -> Nodes {
    ids.into_iter().fold(0, |set, id| set | 1 << id)
}

/// A membership: the voters, the previous voters during a half-done change, and the learners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Config {
    before: Option<Nodes>,
    voters: Nodes,
    learners: Nodes,
}

impl Config {
    fn all(self) -> Nodes {
        self.before.unwrap_or(0) | self.voters | self.learners
    }

    /// Whether `nodes` are a majority of the voters, and of the previous voters if there are any.
    fn carries(self, nodes: Nodes) -> bool {
        let sets: Vec<BTreeSet<u64>> = self
            .before
            .into_iter()
            .chain([self.voters])
            .map(|s| ids(s).collect())
            .collect();
        carried(&sets, |id| nodes >> id & 1 == 1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum What {
    Blank,
    Write,
    Members(Config),
}

type Entry = (u8, What);

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    term: u8,
    log: Vec<Entry>,
    /// While the node believes that it leads: the committed length of its log, and the length that each node has.
    leads: Option<(usize, [u8; 5])>,
}

impl Node {
    fn config(&self) -> Option<(usize, Config)> {
        self.log
            .iter()
            .enumerate()
            .rev()
            .find_map(|(i, (_, what))| match what {
                What::Members(config) => Some((i, *config)),
                _ => None,
            })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    nodes: [Node; 5],
    writes: u8,
    /// All entries that were ever committed. The writes among them count as acknowledged.
    committed: Vec<Entry>,
}

/// The scenario to explore, and the rules that hold in it.
#[derive(Clone)]
struct Rules {
    voters: Nodes,
    changes: Vec<Change>,
    terms: u8,
    /// Members no longer change once a log has this length. Otherwise two opposite changes would undo each other for ever.
    entries: usize,
    /// Old and new voters both count between the two halves of a change.
    joint: bool,
    /// No change is written before the last one is committed.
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
fn after(config: Config, change: &Change, rules: &Rules) -> Option<Config> {
    let up = |set: Nodes| ids(set).map(|id| id + 1).collect::<BTreeSet<u64>>();
    let down = |set: BTreeSet<u64>| mask(set.into_iter().map(|id| id - 1));
    let roll = Roll {
        configs: config.before.into_iter().chain([config.voters]).map(up).collect(),
        members: ids(config.all())
            .map(|id| (id + 1, peer(id)))
            .collect::<BTreeMap<_, _>>(),
    };
    let step = next_step(&roll, change, |_| true).ok()?;
    let learners = config.learners;
    Some(match step {
        Step::Done | Step::Readdress(..) => return None,
        Step::Finish(voters) => Config {
            before: None,
            voters: down(voters),
            learners,
        },
        Step::Learn(id, _) => Config {
            learners: learners | 1 << (id - 1),
            ..config
        },
        Step::Forget(id) => Config {
            learners: learners & !(1 << (id - 1)),
            ..config
        },
        Step::Vote { voters, .. } => {
            let voters = down(voters);
            Config {
                before: rules.joint.then_some(config.voters),
                voters,
                learners: learners & !voters,
            }
        }
    })
}

impl World {
    fn new(rules: &Rules) -> World {
        let first = (
            0,
            What::Members(Config {
                before: None,
                voters: rules.voters,
                learners: 0,
            }),
        );
        let node = |id: u64| Node {
            log: if rules.voters >> id & 1 == 1 {
                vec![first]
            } else {
                Vec::new()
            },
            ..Node::default()
        };
        World {
            nodes: [0, 1, 2, 3, 4].map(node),
            writes: 1,
            committed: vec![first],
        }
    }

    /// Returns all successor states. If a successor loses a committed entry, returns an error that describes the entry.
    fn next(&self, rules: &Rules) -> Result<Vec<World>, String> {
        let mut next = Vec::new();
        for id in 0..self.nodes.len() {
            self.elections(id, rules, &mut next)?;
            if self.nodes[id].leads.is_some() {
                self.leads(id, rules, &mut next)?;
            }
        }
        Ok(next)
    }

    fn elections(&self, id: usize, rules: &Rules, next: &mut Vec<World>) -> Result<(), String> {
        let node = &self.nodes[id];
        let (Some((_, config)), term) = (node.config(), node.term + 1) else {
            return Ok(());
        };
        if term > rules.terms {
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
        let voters = config.before.unwrap_or(0) | config.voters;
        let may = mask(ids(voters & !me).filter(|other| grants(*other)));
        // Try every majority that has no spare vote.
        for others in (0..=may).filter(|set| set & !may == 0) {
            let granted = others | me;
            let spare = ids(others).any(|other| config.carries(granted & !(1 << other)));
            if !config.carries(granted) || spare {
                continue;
            }
            let mut world = self.clone();
            for voter in ids(granted) {
                world.nodes[voter as usize].term = term;
                world.nodes[voter as usize].leads = None;
            }
            let leader = &mut world.nodes[id];
            if !leader.log.starts_with(&self.committed) {
                return Err(format!("node {id} leads without {:?}: {self:?}", self.committed));
            }
            leader.log.push((term, What::Blank));
            let mut has = [0; 5];
            has[id] = leader.log.len() as u8;
            leader.leads = Some((0, has));
            next.push(world);
        }
        Ok(())
    }

    fn leads(&self, id: usize, rules: &Rules, next: &mut Vec<World>) -> Result<(), String> {
        let node = &self.nodes[id];
        let (Some((committed, has)), Some((config_at, config))) = (node.leads, node.config()) else {
            return Ok(());
        };
        let mut append = |what: What, writes: u8| {
            let mut world = self.clone();
            let leader = &mut world.nodes[id];
            leader.log.push((leader.term, what));
            let mut has = has;
            has[id] = leader.log.len() as u8;
            leader.leads = Some((committed, has));
            world.writes = writes;
            next.push(world);
        };
        // As in `Consensus::leading`, the leader must have applied an entry of its own term.
        let settled = committed
            .checked_sub(1)
            .is_some_and(|last| node.log[last].0 == node.term);
        if settled && self.writes > 0 {
            append(What::Write, self.writes - 1);
        }
        if settled && node.log.len() < rules.entries && (config_at < committed || !rules.one_at_a_time) {
            for change in &rules.changes {
                if let Some(config) = after(config, change, rules) {
                    append(What::Members(config), self.writes);
                }
            }
        }
        for to in ids(config.all()).map(|to| to as usize).filter(|to| *to != id) {
            let follower = &self.nodes[to];
            if follower.term > node.term || usize::from(has[to]) == node.log.len() {
                continue;
            }
            let same = follower
                .log
                .iter()
                .zip(&node.log)
                .take_while(|(a, b)| a == b)
                .count();
            let mut world = self.clone();
            let follower = &mut world.nodes[to];
            follower.term = node.term;
            follower.leads = None;
            if same < node.log.len() {
                follower.log.truncate(same);
                follower.log.push(node.log[same]);
            }
            let mut has = has;
            has[to] = (same + 1).min(node.log.len()) as u8;
            world.nodes[id].leads = Some((committed, has));
            world.commit(id, config)?;
            next.push(world);
        }
        Ok(())
    }

    /// Commits the longest prefix that a majority has and that ends with an entry of the leader's own term.
    fn commit(&mut self, id: usize, config: Config) -> Result<(), String> {
        let node = &mut self.nodes[id];
        let Some((committed, has)) = node.leads else {
            return Ok(());
        };
        let carried =
            |end: usize| config.carries(mask((0..5).filter(|n| usize::from(has[*n as usize]) >= end)));
        let ends = (committed + 1..=node.log.len()).rev();
        let Some(end) = ends
            .into_iter()
            .find(|end| node.log[end - 1].0 == node.term && carried(*end))
        else {
            return Ok(());
        };
        node.leads = Some((end, has));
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
    let first = World::new(rules);
    let mut seen = BTreeSet::from([first.clone()]);
    let mut left = VecDeque::from([first]);
    while let Some(world) = left.pop_front() {
        for next in world.next(rules)? {
            if seen.insert(next.clone()) {
                left.push_back(next);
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
        terms: 2,
        entries: usize::MAX,
        joint: true,
        one_at_a_time: true,
    }
}

#[test]
fn no_interleaving_of_a_change_of_members_loses_what_was_committed() {
    let two = Rules {
        voters: 0b0011,
        changes: vec![Change::Add(member(2)), Change::Remove("n0".into())],
        ..replace()
    };
    let outdated = Rules {
        entries: 6,
        voters: 0b0011,
        changes: vec![
            Change::Align(vec![member(1), member(2)]),
            Change::Align(vec![member(1)]),
        ],
        ..replace()
    };
    for (what, rules) in [
        ("a replacement", replace()),
        ("an alignment beside an outdated one", outdated),
        ("two changes at once", two),
    ] {
        let states = explore(&rules).unwrap_or_else(|lost| panic!("{what}: {lost}"));
        println!("{what}: {states} states");
        assert!(states > 1000, "{what}: {states} states");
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

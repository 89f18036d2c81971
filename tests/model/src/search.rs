//! Visits every reachable state breadth first, so that a counterexample is as short as possible.
//!
//! The search remembers a state by a 64-bit fingerprint alone. Among ten million states, the chance of a collision is one in 400,000. A
//! collision would skip a state.

use crate::config::Config;
use crate::invariants::{find_step_violation, find_violation};
use crate::recovery::Recovery;
use crate::state::World;
use crate::steps::{Step, steps};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::hash::{Hash, Hasher};

/// The recovery check runs on every 100th state. It also runs on each of the first 100 states, so that a small search is checked too.
const RECOVERY_EVERY: usize = 100;

/// The result of a search.
#[derive(Debug)]
pub struct Outcome {
    /// The number of states seen.
    pub states: usize,
    /// The number of steps from the initial state to the farthest state that the search expanded.
    pub depth: usize,
    /// Whether the search saw every reachable state.
    pub is_complete: bool,
    /// How often each step was taken.
    pub step_counts: BTreeMap<&'static str, u64>,
    /// The violation that the search found, if any.
    pub counterexample: Option<Counterexample>,
}

/// A violation, and the steps that lead to it.
#[derive(Debug)]
pub struct Counterexample {
    /// The description of the violation.
    pub description: String,
    /// The steps from the initial state.
    pub steps: Vec<String>,
    /// The last state, in debug format.
    pub state: String,
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, step) in self.steps.iter().enumerate() {
            writeln!(f, "{:4}. {step}", number + 1)?;
        }
        write!(f, "{}", self.description)
    }
}

/// Records how the search reached a state: the previous state, and the index of the step that was taken from it.
#[derive(Clone, Copy)]
struct Edge {
    from: u32,
    step: u16,
}

/// Searches until it finds a counterexample, has seen every state, or has seen `states_max` states.
pub fn search(config: &Config, states_max: usize) -> Outcome {
    let first = World::new(config).normalized(config);
    let mut seen = FingerprintSet::default();
    seen.insert(fingerprint(&first));
    let mut edges = vec![Edge { from: 0, step: 0 }];
    let mut waiting = VecDeque::from([(0, 0, first)]);
    let mut next = Vec::new();
    let cells = 0..usize::from(config.proxies.min(2));
    let mut recoveries: Vec<_> = cells.map(Recovery::for_cell).collect();
    let mut outcome = Outcome {
        states: 1,
        depth: 0,
        is_complete: false,
        step_counts: BTreeMap::new(),
        counterexample: None,
    };
    while let Some((at, depth, state)) = waiting.pop_front() {
        outcome.depth = depth;
        if outcome.states > states_max {
            return outcome;
        }
        steps(&state, config, &mut next);
        for (number, step) in next.drain(..).enumerate() {
            *outcome.step_counts.entry(step.description).or_default() += 1;
            let edge = Edge {
                from: at,
                step: number as u16,
            };
            let mut violation = find_step_violation(&state, &step.next);
            if seen.insert(fingerprint(&step.next)) {
                violation = violation.or_else(|| find_violation(&step.next, config));
                if config.recovers && (edges.len() < RECOVERY_EVERY || edges.len() % RECOVERY_EVERY == 0) {
                    let mut stuck = recoveries
                        .iter_mut()
                        .filter_map(|r| r.is_stuck(&step.next, config));
                    violation = violation.or_else(|| stuck.next());
                }
                waiting.push_back((edges.len() as u32, depth + 1, step.next));
                edges.push(edge);
                outcome.states += 1;
            }
            if let Some(description) = violation {
                outcome.counterexample = Some(retrace(config, &edges, edge, description));
                return outcome;
            }
        }
    }
    outcome.is_complete = true;
    outcome
}

/// Repeats the steps that led to a state, to describe them.
fn retrace(config: &Config, edges: &[Edge], last: Edge, description: String) -> Counterexample {
    let mut path = vec![last.step];
    let mut at = last.from as usize;
    while at != 0 {
        path.push(edges[at].step);
        at = edges[at].from as usize;
    }
    let mut state = World::new(config).normalized(config);
    let (mut lines, mut next) = (Vec::new(), Vec::new());
    for number in path.into_iter().rev() {
        steps(&state, config, &mut next);
        let step: Step = next.swap_remove(number as usize);
        let fault = if step.is_fault { " (!)" } else { "" };
        lines.push(format!("{}: {}{fault}", step.actor, step.description));
        state = step.next;
        next.clear();
    }
    Counterexample {
        description,
        steps: lines,
        state: format!("{state:?}"),
    }
}

/// Returns a 64-bit hash of the state.
pub(crate) fn fingerprint(state: &impl Hash) -> u64 {
    let mut mixer = Mixer::default();
    state.hash(&mut mixer);
    mixer.finish()
}

/// A hasher that collects eight bytes and mixes them at once.
#[derive(Default)]
struct Mixer {
    mixed: u64,
    bytes: u64,
    count: u32,
}

impl Mixer {
    fn mix(&mut self, word: u64) {
        let product = (self.mixed.rotate_left(23) ^ word).wrapping_mul(0xD6E8_FEB8_6659_FD93);
        self.mixed = product ^ (product >> 32);
    }

    fn take(&mut self, value: u64, bytes: u32) {
        if self.count + bytes > 8 {
            self.mix(self.bytes);
            (self.bytes, self.count) = (0, 0);
        }
        self.bytes |= value << (8 * self.count);
        self.count += bytes;
    }
}

impl Hasher for Mixer {
    fn finish(&self) -> u64 {
        let mut last = Mixer {
            mixed: self.mixed,
            ..Mixer::default()
        };
        last.mix(self.bytes);
        last.mix(u64::from(self.count));
        last.mixed
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u8(*byte));
    }

    fn write_u8(&mut self, value: u8) {
        self.take(u64::from(value), 1);
    }

    fn write_u32(&mut self, value: u32) {
        self.take(u64::from(value), 4);
    }

    // The hashed `usize` and `isize` values are lengths and enum discriminants, which all fit in a byte.
    fn write_usize(&mut self, value: usize) {
        self.take(value as u64 & 255, 1);
    }

    fn write_isize(&mut self, value: isize) {
        self.take(value as u64 & 255, 1);
    }
}

/// A set of fingerprints, stored in a hash table with linear probing.
pub(crate) struct FingerprintSet {
    table: Vec<u64>,
    len: usize,
}

impl Default for FingerprintSet {
    fn default() -> Self {
        FingerprintSet {
            table: vec![0; 1 << 16],
            len: 0,
        }
    }
}

impl FingerprintSet {
    /// Adds a fingerprint. Returns whether it was new.
    pub(crate) fn insert(&mut self, fingerprint: u64) -> bool {
        if self.len * 2 > self.table.len() {
            let larger = vec![0; self.table.len() * 2];
            for old in std::mem::replace(&mut self.table, larger) {
                if old != 0 {
                    self.place(old);
                }
            }
        }
        // Zero marks a free slot.
        let is_new = self.place(fingerprint.max(1));
        self.len += usize::from(is_new);
        is_new
    }

    pub(crate) fn contains(&self, fingerprint: u64) -> bool {
        self.table[self.place_of(fingerprint.max(1))] != 0
    }

    /// Returns the slot that holds the fingerprint, or the free slot where it belongs.
    fn place_of(&self, fingerprint: u64) -> usize {
        let mask = self.table.len() - 1;
        let mut at = fingerprint as usize & mask;
        while self.table[at] != 0 && self.table[at] != fingerprint {
            at = (at + 1) & mask;
        }
        at
    }

    fn place(&mut self, fingerprint: u64) -> bool {
        let at = self.place_of(fingerprint);
        std::mem::replace(&mut self.table[at], fingerprint) == 0
    }
}

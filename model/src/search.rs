//! The search: every moment that can be reached, nearest first, so that a counterexample is a shortest one.
//!
//! A moment that was seen is remembered by 64 bits alone. Of ten million moments two have the same by a chance of one in 400,000; one of
//! them would then be passed over.

use crate::config::Config;
use crate::invariants::{broken, broken_by_step};
use crate::recovery::Recovery;
use crate::state::State;
use crate::steps::{Step, steps};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::hash::{Hash, Hasher};

/// Of how many moments one is asked whether cells can serve again. So many first moments are all asked, or a small world would go unchecked.
const RECOVERY_EVERY: usize = 100;

/// What a search found.
#[derive(Debug)]
pub struct Outcome {
    /// Moments seen.
    pub states: usize,
    /// Steps on the longest of the shortest ways.
    pub depth: usize,
    /// Whether everything was seen that can be reached.
    pub is_complete: bool,
    /// How often each step was taken.
    pub taken: BTreeMap<&'static str, u64>,
    /// What breaks the promise, if anything does.
    pub counterexample: Option<Counterexample>,
}

/// The steps that lead to what must not be.
#[derive(Debug)]
pub struct Counterexample {
    /// What is wrong.
    pub what: String,
    /// What happened, from the beginning.
    pub steps: Vec<String>,
    /// The last moment, for who knows the model.
    pub state: String,
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, step) in self.steps.iter().enumerate() {
            writeln!(f, "{:4}. {step}", number + 1)?;
        }
        write!(f, "{}", self.what)
    }
}

/// How a moment was reached: from which one, by which of its steps.
#[derive(Clone, Copy)]
struct Way {
    from: u32,
    step: u16,
}

/// Searches until a counterexample is found, everything was seen, or `states_max` moments were.
pub fn search(config: &Config, states_max: usize) -> Outcome {
    let first = State::new(config).normalized(config);
    let mut seen = Seen::default();
    seen.insert(fingerprint(&first));
    let mut ways = vec![Way { from: 0, step: 0 }];
    let mut waiting = VecDeque::from([(0, 0, first)]);
    let mut next = Vec::new();
    let cells = 0..usize::from(config.proxies.min(2));
    let mut recoveries: Vec<_> = cells.map(Recovery::of).collect();
    let mut outcome = Outcome {
        states: 1,
        depth: 0,
        is_complete: false,
        taken: BTreeMap::new(),
        counterexample: None,
    };
    while let Some((at, depth, state)) = waiting.pop_front() {
        outcome.depth = depth;
        if outcome.states > states_max {
            return outcome;
        }
        steps(&state, config, &mut next);
        for (number, step) in next.drain(..).enumerate() {
            *outcome.taken.entry(step.what).or_default() += 1;
            let way = Way {
                from: at,
                step: number as u16,
            };
            let mut wrong = broken_by_step(&state, &step.next);
            if seen.insert(fingerprint(&step.next)) {
                wrong = wrong.or_else(|| broken(&step.next, config));
                if config.recovers && (ways.len() < RECOVERY_EVERY || ways.len() % RECOVERY_EVERY == 0) {
                    let mut stuck = recoveries
                        .iter_mut()
                        .filter_map(|r| r.is_stuck(&step.next, config));
                    wrong = wrong.or_else(|| stuck.next());
                }
                waiting.push_back((ways.len() as u32, depth + 1, step.next));
                ways.push(way);
                outcome.states += 1;
            }
            if let Some(what) = wrong {
                outcome.counterexample = Some(retrace(config, &ways, way, what));
                return outcome;
            }
        }
    }
    outcome.is_complete = true;
    outcome
}

/// Takes the steps to a moment again, to tell them.
fn retrace(config: &Config, ways: &[Way], last: Way, what: String) -> Counterexample {
    let mut path = vec![last.step];
    let mut at = last.from as usize;
    while at != 0 {
        path.push(ways[at].step);
        at = ways[at].from as usize;
    }
    let mut state = State::new(config).normalized(config);
    let (mut told, mut next) = (Vec::new(), Vec::new());
    for number in path.into_iter().rev() {
        steps(&state, config, &mut next);
        let step: Step = next.swap_remove(number as usize);
        let fault = if step.is_fault { " (!)" } else { "" };
        told.push(format!("{}: {}{fault}", step.who, step.what));
        state = step.next;
        next.clear();
    }
    Counterexample {
        what,
        steps: told,
        state: format!("{state:?}"),
    }
}

/// 64 bits that tell moments apart.
pub(crate) fn fingerprint(state: &State) -> u64 {
    let mut mixer = Mixer::default();
    state.hash(&mut mixer);
    mixer.finish()
}

/// Eight bytes are mixed at once.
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

    // Lengths and the numbers of an enumeration's members: all of them small.
    fn write_usize(&mut self, value: usize) {
        self.take(value as u64 & 255, 1);
    }

    fn write_isize(&mut self, value: isize) {
        self.take(value as u64 & 255, 1);
    }
}

/// A set of fingerprints: a table in which each lies at the first free place behind its own.
pub(crate) struct Seen {
    table: Vec<u64>,
    len: usize,
}

impl Default for Seen {
    fn default() -> Self {
        Seen {
            table: vec![0; 1 << 16],
            len: 0,
        }
    }
}

impl Seen {
    /// Returns whether it was new.
    pub(crate) fn insert(&mut self, fingerprint: u64) -> bool {
        if self.len * 2 > self.table.len() {
            let larger = vec![0; self.table.len() * 2];
            for old in std::mem::replace(&mut self.table, larger) {
                if old != 0 {
                    self.place(old);
                }
            }
        }
        // Zero marks a free place.
        let is_new = self.place(fingerprint.max(1));
        self.len += usize::from(is_new);
        is_new
    }

    pub(crate) fn contains(&self, fingerprint: u64) -> bool {
        self.table[self.place_of(fingerprint.max(1))] != 0
    }

    /// Where it lies, or would.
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

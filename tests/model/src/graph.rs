//! Visits all states of a small world breadth first. Then it follows the steps backwards, to find a state that can never settle.

use crate::search::{Counterexample, Outcome, fingerprint};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::hash::Hash;

/// The steps and the invariants of a world.
pub(crate) trait Rules {
    type World: Hash + Debug;

    /// The violation of a state that has no path to a settled state.
    const NEVER_SETTLES: &str;

    fn first(&mut self) -> Self::World;
    fn steps(&mut self, world: &Self::World) -> Vec<Step<Self::World>>;
    fn find_violation(&mut self, world: &Self::World) -> Option<&'static str>;
    fn is_settled(world: &Self::World) -> bool;
    /// Names the actor of a step in a counterexample.
    fn name(world: &Self::World, actor: usize) -> String;
}

pub(crate) struct Step<World> {
    pub(crate) actor: usize,
    pub(crate) description: &'static str,
    /// Whether a client, an administrator or a fault causes the step. Progress must not depend on such a step.
    pub(crate) is_external: bool,
    pub(crate) next: World,
}

/// The states, numbered in the order of their discovery.
struct Graph {
    /// For each state, the state before it and the index of the step between them.
    origins: Vec<(u32, u8)>,
    /// The end and the start of each step that is not external.
    progress: Vec<(u32, u32)>,
    settled: Vec<u32>,
}

/// Searches until it finds a counterexample, has seen every state, or has seen `states_max` states.
pub(crate) fn search<R: Rules>(mut rules: R, states_max: usize) -> Outcome {
    let first = rules.first();
    let mut numbers = BTreeMap::from([(fingerprint(&first), 0)]);
    let mut graph = Graph {
        origins: vec![(0, 0)],
        progress: Vec::new(),
        settled: Vec::new(),
    };
    let mut waiting = VecDeque::from([(0, 0, first)]);
    let mut outcome = Outcome {
        states: 1,
        depth: 0,
        is_complete: false,
        step_counts: BTreeMap::new(),
        counterexample: None,
    };
    while let Some((from, depth, world)) = waiting.pop_front() {
        (outcome.depth, outcome.states) = (depth, numbers.len());
        let violation = rules.find_violation(&world);
        outcome.counterexample = violation.map(|violation| graph.retrace(&mut rules, from, violation));
        if violation.is_some() || outcome.states > states_max {
            return outcome;
        }
        graph.settled.extend(R::is_settled(&world).then_some(from));
        for (index, step) in rules.steps(&world).into_iter().enumerate() {
            *outcome.step_counts.entry(step.description).or_default() += 1;
            let to = *numbers.entry(fingerprint(&step.next)).or_insert_with(|| {
                let number = graph.origins.len() as u32;
                graph.origins.push((from, index as u8));
                waiting.push_back((number, depth + 1, step.next));
                number
            });
            graph
                .progress
                .extend((!step.is_external && to != from).then_some((to, from)));
        }
    }
    let stuck = graph.first_stuck_state();
    outcome.counterexample = stuck.map(|state| graph.retrace(&mut rules, state, R::NEVER_SETTLES));
    outcome.is_complete = true;
    outcome
}

impl Graph {
    fn first_stuck_state(&mut self) -> Option<u32> {
        self.progress.sort_unstable();
        let (mut can_settle, mut waiting) = (vec![false; self.origins.len()], self.settled.clone());
        while let Some(state) = waiting.pop() {
            if !std::mem::replace(&mut can_settle[state as usize], true) {
                let steps = &self.progress[self.progress.partition_point(|(to, _)| *to < state)..];
                waiting.extend(
                    steps
                        .iter()
                        .map_while(|(to, from)| (*to == state).then_some(*from)),
                );
            }
        }
        Some(can_settle.iter().position(|can| !can)? as u32)
    }

    /// Repeats the steps that led to a state, to describe them.
    fn retrace<R: Rules>(&self, rules: &mut R, mut state: u32, description: &str) -> Counterexample {
        let mut path = Vec::new();
        while state != 0 {
            let (from, index) = self.origins[state as usize];
            path.push(usize::from(index));
            state = from;
        }
        let (mut world, mut lines) = (rules.first(), Vec::new());
        for index in path.into_iter().rev() {
            let step = rules.steps(&world).swap_remove(index);
            lines.push(format!("{}: {}", R::name(&world, step.actor), step.description));
            world = step.next;
        }
        Counterexample {
            description: description.to_owned(),
            steps: lines,
            state: format!("{world:?}"),
        }
    }
}

//! Models a journal and its mirror in another region, with switches, forced promotions and rejoins.
//!
//! README.md describes the rules. This model relies on the results of the first model: only the current
//! epoch commits, and only a cell with a lease answers.

mod config;
mod invariants;
mod state;
mod steps;

pub use config::{Bug, Config};

use crate::Outcome;
use crate::graph::{self, Rules, Step};
use state::World;

/// Searches until it finds a counterexample, has seen every state, or has seen `states_max` states.
pub fn search(config: &Config, states_max: usize) -> Outcome {
    graph::search(*config, states_max)
}

impl Rules for Config {
    type World = World;

    const NEVER_SETTLES: &str = "the pair can never settle";

    fn first(&mut self) -> World {
        World::new(self.budget)
    }

    fn steps(&mut self, world: &World) -> Vec<Step<World>> {
        steps::steps(world, self.bug)
    }

    fn find_violation(&mut self, world: &World) -> Option<&'static str> {
        invariants::find_violation(world)
    }

    fn is_settled(world: &World) -> bool {
        invariants::is_settled(world)
    }

    fn name(_: &World, region: usize) -> String {
        format!("region {region}")
    }
}

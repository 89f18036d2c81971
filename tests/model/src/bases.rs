//! Models two standbys that prove a base to each other.
//!
//! README.md describes the rules.

mod config;
mod steps;

pub use config::{Bug, Config};

use crate::Outcome;
use crate::graph::{self, Rules, Step};
use steps::World;

/// Searches until it finds a counterexample, has seen every state, or has seen `states_max` states.
pub fn search(config: &Config, states_max: usize) -> Outcome {
    graph::search(*config, states_max)
}

impl Rules for Config {
    type World = World;

    const NEVER_SETTLES: &str = "a standby is held for ever";

    fn first(&mut self) -> World {
        World::new(self.budget)
    }

    fn steps(&mut self, world: &World) -> Vec<Step<World>> {
        steps::steps(world, self.bug)
    }

    fn find_violation(&mut self, world: &World) -> Option<&'static str> {
        world.is_base_wrong.then_some("a wrong base is committed")
    }

    fn is_settled(world: &World) -> bool {
        world.have_caught_up()
    }

    fn name(_: &World, cell: usize) -> String {
        format!("cell {cell}")
    }
}

//! Models one slot with one key, which moves between shards while their masters change.
//!
//! docs/internals/shards.md describes the protocol. `redoubt-shards` decides about records and maps here, as it does in the programs. This
//! model relies on the results of the other model: only the current epoch commits, and only its master releases replies.

mod config;
mod invariants;
mod records;
mod source;
mod state;
mod steps;
mod target;

pub use config::{Bug, Config};

use crate::Outcome;
use crate::graph::{self, Rules, Step};
use records::Records;
use state::World;

/// Searches until it finds a counterexample, has seen every state, or has seen `states_max` states.
pub fn search(config: &Config, states_max: usize) -> Outcome {
    graph::search(Dataset(*config, Records::default()), states_max)
}

struct Dataset(Config, Records);

impl Rules for Dataset {
    type World = World;

    const NEVER_SETTLES: &str = "the slot can never settle";

    fn first(&mut self) -> World {
        World::new(&self.0, &mut self.1)
    }

    fn steps(&mut self, world: &World) -> Vec<Step<World>> {
        steps::steps(world, self.0.bug, &mut self.1)
    }

    fn find_violation(&mut self, world: &World) -> Option<&'static str> {
        invariants::find_violation(world, &mut self.1)
    }

    fn is_settled(world: &World) -> bool {
        invariants::is_settled(world)
    }

    fn name(world: &World, master: usize) -> String {
        let master = &world.masters[master];
        format!("shard {}, epoch {}", master.shard, master.epoch)
    }
}

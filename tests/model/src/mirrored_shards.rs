//! Models shards whose slots move while each shard's mirror copies it to another region.
//!
//! docs/internals/regions.md describes the rules. This model relies on the results of the other models: a move is safe within its
//! region, and a mirror holds a prefix of its source's stream.

mod mirror;
mod source;
mod state;

use crate::Outcome;
use crate::graph::{self, Rules, Step};
use state::{Budget, Role, World};

crate::bugs::bugs! {
    MirrorGivesAtOnce "r09_mirror_gives_at_once" "A mirror passes a Give before another mirror has the slot",
    MoveIgnoresMirrors "r09_move_ignores_mirrors" "A move begins before the mirrors have their records",
    ResetKeepsSlots "r09_reset_keeps_slots" "A mirror keeps its slots when a Reset skips a transfer",
    ShardServesAtOnce "r10_shard_serves_at_once" "A promoted shard serves while other mirrors still copy",
}

/// The settings of a world with mirrored shards. README.md explains them.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    shards: u8,
    slots: u8,
    budget: Budget,
    bug: Option<Bug>,
}

impl Config {
    /// Parses words such as `mirrors=2 moves=1 bug=r09_mirror_gives_at_once`.
    ///
    /// # Errors
    /// When a word is unknown, or a number is out of range.
    pub fn parse(words: &str) -> Result<Config, String> {
        let (mut shards, mut slots, mut budget, mut bug) = (2, 1, Budget::default(), None);
        for word in words.split_whitespace() {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            let (setting, min, max) = match name {
                "mirrors" => (&mut shards, 2, 3),
                "slots" => (&mut slots, 1, 2),
                "moves" => (&mut budget.moves, 0, 4),
                "writes" => (&mut budget.writes, 0, 2),
                "switches" => (&mut budget.switches, 0, 6),
                "forces" => (&mut budget.forces, 0, 1),
                "resets" => (&mut budget.resets, 0, 6),
                "elections" => (&mut budget.elections, 0, 6),
                "stalls" => (&mut budget.stalls, 0, 6),
                "bug" => {
                    let known = Bug::ALL.iter().find(|bug| bug.1 == value);
                    bug = Some(known.ok_or(format!("mirrored shards have no bug {value}"))?.0);
                    continue;
                }
                _ => return Err(format!("mirrored shards have no setting {name}")),
            };
            let number = value.parse().ok().filter(|it| (min..=max).contains(it));
            *setting = number.ok_or(format!("{name} needs a number from {min} to {max}"))?;
        }
        Ok(Config {
            shards,
            slots,
            budget,
            bug,
        })
    }
}

/// Searches until it finds a counterexample, has seen every state, or has seen `states_max` states.
pub fn search(config: &Config, states_max: usize) -> Outcome {
    graph::search(*config, states_max)
}

/// Collects the steps of the journal `actor`.
struct Steps<'a> {
    world: &'a World,
    actor: usize,
    bug: Option<Bug>,
    found: &'a mut Vec<Step<World>>,
}

impl Steps<'_> {
    /// Adds a step. It is external if it spends a part of the budget.
    fn add(&mut self, description: &'static str, change: impl FnOnce(&mut World)) {
        let mut next = self.world.clone();
        change(&mut next);
        let (actor, is_external) = (self.actor, next.budget != self.world.budget);
        self.found.push(Step {
            actor,
            description,
            is_external,
            next,
        });
    }
}

impl Rules for Config {
    type World = World;

    const NEVER_SETTLES: &str = "the mirrors can never catch up";

    fn first(&mut self) -> World {
        World::new(self.shards.into(), self.slots.into(), self.budget)
    }

    fn steps(&mut self, world: &World) -> Vec<Step<World>> {
        let mut all = Vec::new();
        for (actor, journal) in world.live_journals() {
            let (bug, found) = (self.bug, &mut all);
            let mut steps = Steps {
                world,
                actor,
                bug,
                found,
            };
            match journal.role {
                Role::Serving => steps.serve(),
                Role::Loading | Role::Promoted => steps.take_over(),
                Role::Mirror | Role::Yielded => steps.follow(),
            }
        }
        all
    }

    fn find_violation(&mut self, world: &World) -> Option<&'static str> {
        (0..usize::from(self.slots)).find_map(|slot| {
            let mut owners = world.live_journals().filter(|(_, it)| it.serves(slot));
            let Some((owner, journal)) = owners.next() else {
                return (Self::is_settled(world) && !world.may_be_closed(slot))
                    .then_some("a slot has no owner");
            };
            let needed = world.promoted.map_or(world.latest, |_| journal.record.taken);
            match owners.next() {
                Some(_) => Some("a slot has two owners"),
                None => (world.keys(owner)[slot] < needed[slot]).then_some("an owner lacks keys"),
            }
        })
    }

    fn is_settled(world: &World) -> bool {
        world.live_journals().all(|(index, own)| {
            let source = &world.journals[index ^ 1];
            let follows = world.promoted.is_none() && source.role == Role::Serving;
            match own.role {
                Role::Mirror => follows && (own.tail, own.copied) == (source.tail, source.record.revision),
                // The move of a closed slot ends only after `redoubt shards assign`.
                Role::Serving => own.outgoing.is_none_or(|(_, slot)| world.may_be_closed(slot)),
                _ => false,
            }
        })
    }

    fn name(_: &World, journal: usize) -> String {
        format!("shard {}, region {}", journal / 2, journal % 2)
    }
}

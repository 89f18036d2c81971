//! Checks that no slot of mirrored shards has two owners or an owner that lacks keys, and that every mirror can catch up.

use redoubt_model::Outcome;
use redoubt_model::mirrored_shards::{Bug, Config, search};

/// Every world here has fewer states.
const STATES_MAX: usize = 500_000;

fn search_world(world: &str) -> Outcome {
    let config = Config::parse(&format!("forces=1 {world}"));
    search(
        &config.unwrap_or_else(|error| panic!("{world}: {error}")),
        STATES_MAX,
    )
}

fn assert_breaks(world: &str, violation: &str) {
    let found = search_world(world).counterexample.map(|it| it.description);
    assert_eq!(found.as_deref(), Some(violation), "{world}");
}

#[test]
fn each_slot_keeps_one_owner_with_its_keys() {
    for (world, step) in [
        ("mirrors=3 slots=2 moves=2", "commits Loaded"),
        ("moves=2 writes=1 switches=2", "commits Promote"),
        ("moves=2 resets=1 elections=1", "commits Reset"),
    ] {
        let outcome = search_world(world);
        if let Some(counterexample) = &outcome.counterexample {
            panic!("{world}:\n{counterexample}");
        }
        assert!(outcome.is_complete, "{world}: more than {STATES_MAX} moments");
        assert!(outcome.step_counts.contains_key(step), "{world}: {step}");
    }
}

#[test]
fn each_bug_is_found() {
    let cases: [_; Bug::ALL.len()] = [
        ("moves=1 bug=r09_mirror_gives_at_once", "a slot has no owner"),
        ("moves=2 bug=r09_move_ignores_mirrors", "a slot has no owner"),
        (
            "moves=1 resets=1 bug=r09_reset_keeps_slots",
            "an owner lacks keys",
        ),
        ("moves=1 bug=r10_shard_serves_at_once", "a slot has two owners"),
    ];
    for (world, violation) in cases {
        assert_breaks(world, violation);
    }
}

#[test]
fn a_held_reading_undoes_the_preparation_of_a_reset() {
    assert_breaks("moves=1 resets=1 stalls=1", "an owner lacks keys");
}

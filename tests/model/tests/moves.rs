//! Checks that the guarantees hold in every state of small sharded worlds, and that each broken rule violates them.

use redoubt_model::Outcome;
use redoubt_model::shards::{Bug, Config, search};

/// Every world here has fewer states.
const STATES_MAX: usize = 2_000_000;

fn search_world(world: &str) -> Outcome {
    let config = Config::parse(world).unwrap_or_else(|error| panic!("{world}: {error}"));
    search(&config, STATES_MAX)
}

fn assert_holds(world: &str) {
    let outcome = search_world(world);
    if let Some(counterexample) = &outcome.counterexample {
        panic!("{world}:\n{counterexample}");
    }
    assert!(outcome.is_complete, "{world}: more than {STATES_MAX} moments");
    for step in ["its journal commits Close", "its journal commits Abandon"] {
        assert!(outcome.step_counts.contains_key(step), "{world}: {step}");
    }
}

#[test]
fn a_slot_moves_there_and_back_under_load() {
    assert_holds("shards=2 moves=2 writes=2 cancels=1");
    assert_holds("shards=2 moves=2 writes=1 flushes=1");
}

#[test]
fn masters_change_during_moves() {
    assert_holds("shards=2 moves=2 writes=1 takeovers=1");
    assert_holds("shards=2 moves=2 writes=1 restarts=1");
    assert_holds("shards=2 moves=1 writes=1 takeovers=2");
    assert_holds("shards=2 moves=1 writes=1 takeovers=1 flushes=1");
}

#[test]
fn a_slot_moves_among_three_shards() {
    assert_holds("shards=3 moves=3");
    assert_holds("shards=3 moves=2 takeovers=1");
}

#[test]
fn wrong_settings_are_refused() {
    for world in [
        "shards=1",
        "shards=2 writes=7",
        "shards=2 epochs=2",
        "shards=2 bug=none",
    ] {
        assert!(Config::parse(world).is_err(), "{world}");
    }
}

/// Defines one test for each bug, from its world and the violation that the search must find.
macro_rules! bugs {
    ($($bug:ident: $world:literal, $violation:literal;)*) => {
        const _: () = assert!([$($world),*].len() == Bug::ALL.len(), "each bug needs a test");
        $(#[test]
        fn $bug() {
            let found = search_world(concat!($world, " bug=", stringify!($bug))).counterexample;
            assert_eq!(found.map(|it| it.description).as_deref(), Some($violation));
        })*
    };
}

bugs! {
    s04_trusts_the_map: "shards=2 moves=1 takeovers=1", "two shards serve the slot";
    s04_resumes_with_old_slots: "shards=2 moves=1 restarts=1", "the slot can never settle";
    s07_copies_uncommitted: "shards=2 moves=1 writes=1", "the target shows a write that the source has not committed";
    s07_lists_before_noting: "shards=2 moves=1 writes=2", "an acknowledged write is lost";
    s07_freeze_has_no_barrier: "shards=2 moves=1 writes=1", "an acknowledged write is lost";
    s07_confirms_uncommitted: "shards=2 moves=1 flushes=1", "an acknowledged write is lost";
    s08_keeps_old_copies: "shards=2 moves=1 writes=1", "a deleted key returns";
    s08_ignores_flush: "shards=2 moves=1 flushes=1", "a deleted key returns";
    s09_ignores_flush: "shards=2 moves=1 flushes=1", "an acknowledged write is lost";
    s09_confirms_without_lease: "shards=2 moves=1 flushes=1 takeovers=1", "an acknowledged write is lost";
    s10_unfreezes_early: "shards=2 moves=1 writes=1", "two shards serve the slot";
    s11_gives_up_alone: "shards=2 moves=1 writes=1", "the slot can never settle";
    s11_trusts_the_map: "shards=2 moves=1 writes=1", "the slot can never settle";
    s11_decides_again: "shards=2 moves=1 writes=1", "an acknowledged write is lost";
    s11_closes_early: "shards=2 moves=1 writes=1", "the slot can never settle";
    s11_new_master_forgets: "shards=2 moves=1 takeovers=1", "the slot can never settle";
    s12_link_outlives_move: "shards=2 moves=1 writes=1", "the slot can never settle";
    s12_keeps_old_connections: "shards=2 moves=1 writes=1 restarts=1", "the slot can never settle";
    s12_former_source_links: "shards=3 moves=2 takeovers=1", "a map denies the slot to a shard whose record has it";
}

//! Checks that the invariants hold in every state of small worlds with a mirror, and that each broken rule violates them.

use redoubt_model::Outcome;
use redoubt_model::regions::{Bug, Config, search};

/// Every world here has fewer states.
const STATES_MAX: usize = 2_000_000;

fn search_world(world: &str) -> Outcome {
    let config = Config::parse(world).unwrap_or_else(|error| panic!("{world}: {error}"));
    search(&config, STATES_MAX)
}

fn assert_holds(world: &str, steps: &[&str]) {
    let outcome = search_world(world);
    if let Some(counterexample) = &outcome.counterexample {
        panic!("{world}:\n{counterexample}");
    }
    assert!(outcome.is_complete, "{world}: more than {STATES_MAX} moments");
    for step in steps {
        assert!(outcome.step_counts.contains_key(step), "{world}: {step}");
    }
}

#[test]
fn switches_lose_nothing() {
    assert_holds(
        "writes=3 switches=3 stalls=1",
        &["commits Mirrored", "commits Promote"],
    );
}

#[test]
fn a_rejoin_saves_every_write_that_a_forced_promotion_has_left_behind() {
    assert_holds("writes=2 forces=3", &["commits Fence", "commits Reset"]);
}

#[test]
fn forced_promotions_interrupt_switches() {
    let steps = ["commits Follow", "commits Promote", "commits Reset"];
    assert_holds("writes=2 switches=2 forces=2", &steps);
    assert_holds("writes=1 switches=2 forces=2 stalls=1", &steps);
}

#[test]
fn wrong_settings_are_refused() {
    for world in ["regions=3", "writes=7", "moves=1", "bug=none"] {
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
    r01_mirror_admits_appends: "writes=1 switches=1", "a mirror holds a write that its source lacks";
    r01_copy_names_no_rank: "writes=1 switches=1 forces=1 stalls=1", "a mirror holds a write that its source lacks";
    r02_yields_under_lease: "writes=1 switches=1", "a read is stale";
    r02_promotes_early: "writes=1 switches=1", "a switch loses a write";
    r03_follows_without_comparing: "writes=1 switches=1 forces=1", "a mirror holds a write that its source lacks";
    r04_forces_any_rank: "switches=1 forces=2", "the pair can never settle";
    r04_ignores_yielded_remote: "switches=1 forces=1", "the pair can never settle";
    r04_fence_keeps_writer: "writes=1 forces=1", "a fenced journal commits a write";
    r07_resets_by_itself: "writes=1 forces=1", "an acknowledged write is destroyed";
    r07_reset_names_no_record: "writes=1 forces=3", "an acknowledged write is destroyed";
    r07_rejoin_needs_a_source: "switches=1 forces=1", "the pair can never settle";
}

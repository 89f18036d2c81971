//! Checks that no wrong base is committed in small worlds with two standbys, and that each broken rule commits one.

use redoubt_model::Outcome;
use redoubt_model::bases::{Bug, Config, search};

/// Every world here has fewer states.
const STATES_MAX: usize = 2_000_000;
const WRONG_BASE: &str = "a wrong base is committed";

fn search_world(world: &str) -> Outcome {
    let config = Config::parse(world).unwrap_or_else(|error| panic!("{world}: {error}"));
    search(&config, STATES_MAX)
}

fn violation(world: &str) -> Option<String> {
    search_world(world).counterexample.map(|it| it.description)
}

#[test]
fn h19_no_wrong_base_is_committed() {
    for world in [
        "compactions=3 damages=2",
        "compactions=2 damages=1 copies=1 writes=1",
        "compactions=2 damages=2 reloads=1",
        "compactions=2 unseen=2 damages=1 restarts=1",
    ] {
        let outcome = search_world(world);
        if let Some(counterexample) = &outcome.counterexample {
            panic!("{world}:\n{counterexample}");
        }
        assert!(outcome.is_complete, "{world}: more than {STATES_MAX} moments");
        for step in ["commits its standby's RDB", "qualifies as a witness"] {
            assert!(outcome.step_counts.contains_key(step), "{world}: {step}");
        }
    }
}

/// The protocol's page names this limit.
#[test]
fn a_copy_of_a_qualified_standby_hides_its_unseen_fault() {
    let found = violation("compactions=2 unseen=1 copies=1");
    assert_eq!(found.as_deref(), Some(WRONG_BASE));
}

#[test]
fn each_broken_rule_is_found() {
    let bugs = [
        ("h19_no_witness compactions=2 unseen=1", WRONG_BASE),
        (
            "h19_every_standby_qualifies compactions=1 damages=1 copies=1",
            WRONG_BASE,
        ),
        (
            "h17_skipping_standby_qualifies compactions=2 damages=2",
            WRONG_BASE,
        ),
        ("h19_stamp_only_before_fork compactions=2 damages=2", WRONG_BASE),
        (
            "h19_result_qualifies_later_stamp compactions=2 damages=2",
            WRONG_BASE,
        ),
        (
            "h19_stamp_after_reload compactions=1 damages=2 reloads=1",
            WRONG_BASE,
        ),
        (
            "h19_qualified_after_fork compactions=1 damages=2 reloads=1",
            WRONG_BASE,
        ),
        (
            "endless_hold compactions=1 writes=1 restarts=1",
            "a standby is held for ever",
        ),
    ];
    assert_eq!(bugs.len(), Bug::ALL.len());
    for (world, expected) in bugs {
        let found = violation(&format!("bug={world}"));
        assert_eq!(found.as_deref(), Some(expected), "{world}");
    }
}

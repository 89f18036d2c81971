//! Checks that the guarantees hold in every reachable state of the model, and that they fail when a protocol rule is broken on purpose.
//!
//! A *world* is one set of model settings. Each world is searched completely, in a few seconds at most. README.md explains the settings.

mod bases;
mod mirrored_shards;
mod moves;
mod regions;

use redoubt_model::{Bug, Config, Outcome, search};

/// The limit on states. Every world here has fewer.
const STATES_MAX: usize = 4_000_000;

fn search_world(world: &str) -> Outcome {
    let config = Config::parse(world).unwrap_or_else(|error| panic!("{world}: {error}"));
    search(&config, STATES_MAX)
}

/// Asserts that the world has no counterexample. Returns the outcome, so that the caller can check which steps happened.
fn assert_holds(world: &str) -> Outcome {
    let outcome = search_world(world);
    if let Some(counterexample) = &outcome.counterexample {
        panic!("{world}:\n{counterexample}");
    }
    assert!(outcome.is_complete, "{world}: more than {STATES_MAX} moments");
    outcome
}

#[test]
fn two_cells_that_both_want_to_serve_take_turns() {
    let outcome = assert_holds("epochs=3 messages=1");
    assert!(outcome.step_counts["grants an epoch"] > 0 && outcome.step_counts["refuses a claim"] > 0);
}

#[test]
fn a_proxy_is_killed_before_any_cell_serves() {
    assert_holds("idle=1 reads=0 proxy=1 messages=1");
}

#[test]
fn the_journals_leader_changes() {
    assert_holds("leader=1 messages=1");
    assert_holds("leader=1 lost=1 twice=1 reads=0 messages=1");
}

#[test]
fn writes_follow_each_other_while_the_writer_changes() {
    assert_holds("writes=2 reads=0 messages=1");
}

#[test]
fn links_are_cut_and_messages_lost() {
    assert_holds("cut=1 lost=1 reads=0");
    assert_holds("cut=1 backlog=1 reads=0");
}

#[test]
fn a_server_comes_back_with_less_than_it_had() {
    assert_holds("server=1 data=1 reads=0 messages=1");
}

#[test]
fn a_proxy_is_killed_on_its_way_to_serving() {
    assert_holds("proxy=1 epochs=3 reads=0 messages=1");
}

#[test]
fn an_outsider_sends_replicaof_to_a_server() {
    assert_holds("elsewhere=1 reads=0 messages=1");
    assert_holds("promoted=1 reads=0");
}

#[test]
fn two_proxies_stand_in_front_of_one_server() {
    assert_holds("proxies=3 reads=0 messages=1");
}

#[test]
fn a_cell_hands_over() {
    let outcome = assert_holds("handover=1 messages=1");
    assert!(outcome.step_counts["commits a release"] > 0 && outcome.step_counts["refuses a release"] > 0);
}

#[test]
fn a_cell_releases_its_lease_when_its_server_has_died() {
    let outcome = assert_holds("server=1 reads=0 messages=1");
    assert!(outcome.step_counts["commits a release"] > 0);
}

#[test]
fn a_cell_releases_its_epoch_when_its_replica_is_not_fed() {
    assert_holds("stall=1 epochs=3 reads=0 messages=1 recovers=1");
}

#[test]
fn a_handover_without_faults_loses_no_reply_and_needs_no_full_sync() {
    let outcome = assert_holds("handover=1 calm=1 forwards=1");
    assert!(outcome.step_counts["grants an epoch"] > 0);
    let full_sync = "asks its replay, and is given a full sync";
    assert!(!outcome.step_counts.contains_key(full_sync));
}

#[test]
fn pausing_the_master_at_handover_avoids_a_full_sync_when_keys_expire() {
    let found = search_world("handover=1 calm=1 noise=1").counterexample;
    assert!(found.is_some_and(|found| found.description.contains("needs a full sync")));
    assert_holds("handover=1 calm=1 noise=1 pauses=1");
}

#[test]
fn each_cell_can_serve_again_after_any_fault() {
    for faults in [
        "server=1 data=1",
        "proxy=1 backlog=1",
        "cut=1 backlog=1",
        "promoted=1",
        "leader=1 lost=1",
        "handover=1",
    ] {
        assert_holds(&format!("recovers=1 reads=0 messages=1 {faults}"));
    }
}

#[test]
fn clients_come_to_any_cell() {
    assert_holds("forwards=1 messages=1");
    assert_holds("forwards=1 handover=1 reads=0");
}

#[test]
fn a_takeover_without_progress_leaves_the_lease_to_the_other_cell() {
    let outcome = assert_holds("hang=1 recovers=1 reads=0 messages=1");
    assert!(outcome.step_counts["makes no progress, and gives its epoch back"] > 0);
}

#[test]
fn strangers_get_no_client_and_bind_no_proxy() {
    let outcome = assert_holds("stranger=1 forwards=1 reads=0 messages=1");
    assert!(outcome.step_counts["comes back, since a stranger can't confirm the holder id"] > 0);
    assert_holds("other_cluster=1 recovers=1 proxies=1 reads=0 messages=1");
}

#[test]
fn no_cache_outlives_the_lease() {
    let outcome = assert_holds("caches=1 messages=1");
    assert!(outcome.step_counts["is answered from a client's cache"] > 0);
}

#[test]
fn a_promoted_server_has_no_client_of_its_own() {
    let outcome = assert_holds("direct=1 reads=0 messages=1");
    assert!(
        outcome.step_counts["gets a client of its own"] > 0 && outcome.step_counts["promotes its server"] > 0
    );
}

const TWO_LEASES: &str = "two cells hold a valid lease";
const STUCK: &str = "can never serve again";

/// Worlds in which a rule is broken on purpose. Each world is paired with words that the description of the violation must contain. The
/// expected violation is one that clients can see, unless the search for such a violation would take too long.
const BROKEN_RULES: &[(&str, &str)] = &[
    (
        "bug=admits_at_proposal lost=1 writes=2 reads=0 clients_only=1",
        "is dirty",
    ),
    ("bug=repeated_by_offset writes=2 reads=0 messages=1", "is dirty"),
    ("bug=claim_ignores_renewals clients_only=1 messages=1", "is stale"),
    ("bug=grant_is_no_renewal idle=1 reads=0", TWO_LEASES),
    ("bug=leader_does_not_wait leader=1", TWO_LEASES),
    ("bug=releases_without_lease messages=1", "is stale"),
    ("bug=any_round_counts messages=1", "is stale"),
    ("bug=lease_from_answer", TWO_LEASES),
    ("bug=repeated_renews twice=1", TWO_LEASES),
    ("bug=resumes_by_old_record proxy=1", "serves a history"),
    ("bug=serves_before_lineage", "serves a history"),
    (
        "bug=promotes_without_link server=1 messages=1 reads=0",
        "and the journal holds",
    ),
    ("bug=barrier_without_replid elsewhere=1 reads=0", "is dirty"),
    (
        "bug=barrier_of_any_process bug=barrier_without_replid server=1 promoted=1 reads=0",
        "is dirty",
    ),
    ("bug=does_not_hold reads=0", "is dirty"),
    ("bug=known_by_newest_replid recovers=1 promoted=1 reads=0", STUCK),
    (
        "bug=tries_capture_for_ever recovers=1 proxies=1 proxy=1 backlog=1 reads=0",
        STUCK,
    ),
    ("bug=releases_before_last_reply handover=1", TWO_LEASES),
    (
        "bug=releases_before_last_reply handover=1 calm=1 clients_only=1",
        "is never answered",
    ),
    (
        "bug=serves_after_release handover=1 clients_only=1 messages=1",
        "is stale",
    ),
    ("bug=forwards_twice forwards=1", "goes in a circle"),
    (
        "bug=forwards_again forwards=1 handover=1 reads=0 messages=1",
        "is in the journal twice",
    ),
    (
        "bug=forwards_without_proof stranger=1 forwards=1 reads=0 messages=1",
        "is dirty",
    ),
    (
        "bug=pins_unconfirmed_cluster other_cluster=1 recovers=1 proxies=1 reads=0 messages=1",
        STUCK,
    ),
    (
        "bug=promotion_keeps_clients direct=1 reads=0 messages=1",
        "is dirty",
    ),
    ("bug=keeps_caching_clients caches=1 messages=1", "is stale"),
    (
        "bug=keeps_lease_without_progress hang=1 recovers=1 reads=0 messages=1",
        STUCK,
    ),
];

/// Worlds that break a redundant rule. The guarantees still hold, because another rule covers the same case.
const REDUNDANT_RULES: &[&str] = &[
    "bug=resumes_any_process server=1 reads=0 messages=1",
    "bug=records_after_promotion proxy=1 reads=0",
    "bug=promotes_too_early reads=0",
    "bug=appends_under_any_replid reads=0",
    "bug=lease_before_barrier messages=1",
];

#[test]
fn each_broken_rule_is_found() {
    for (world, expected) in BROKEN_RULES {
        let found = search_world(world).counterexample;
        let found = found.unwrap_or_else(|| panic!("{world}: nothing is wrong"));
        assert!(found.description.contains(expected), "{world}:\n{found}");
    }
}

#[test]
fn the_guarantees_hold_when_a_redundant_rule_is_broken() {
    REDUNDANT_RULES.iter().for_each(|world| drop(assert_holds(world)));
}

#[test]
fn each_bug_has_its_world() {
    for (_, name, _) in Bug::ALL {
        let planted = format!("bug={name}");
        let mut worlds = BROKEN_RULES.iter().map(|(world, _)| world).chain(REDUNDANT_RULES);
        let is_planted = worlds.any(|world| world.split(' ').any(|word| word == planted));
        assert!(is_planted, "{name} is planted nowhere");
    }
}

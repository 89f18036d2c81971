//! Tests the plans for read replicas.

use super::effects::Delivery;
use super::world::{ProcessState, World};
use super::{
    WorldEvent, apply_event, assert_as_declared, changes_after, check_rows, cut_off_sites, event, settled,
};
use proptest::prelude::*;

fn keys(containers: u32, read_replicas: u32) -> String {
    format!("rule = 'east', containers = {containers}, read-replicas = {read_replicas}")
}

fn declare(world: &mut World, containers: u32, read_replicas: u32) {
    world.declare("", &keys(containers, read_replicas));
}

/// Adds the read replicas a3 and west-reads-0 to a settled instance.
fn add_two(world: &mut World) {
    declare(world, 3, 2);
    world.run(99);
}

fn change_a_setting(world: &mut World) {
    world.declare("", &format!("{}, config = ['hz 5']", keys(3, 2)));
}

#[test]
#[rustfmt::skip]
fn scaling_touches_no_other_cell() {
    check_rows(true, &[
        ("none", |w| declare(w, 3, 0), 99, ""),
        ("two", |w| declare(w, 3, 2), 99,
            "deploy 1 read replica to a3; deploy 1 container and 1 read replica to west"),
        ("none again", |w| { add_two(w); declare(w, 3, 0) }, 99,
            "remove the containers from a3; deploy 1 container to west"),
        ("more containers", |w| { add_two(w); declare(w, 4, 2) }, 99,
            "deploy 2 containers and 1 read replica to west"),
        ("a cluster keeps only its read replica", |w| { add_two(w); declare(w, 1, 2) }, 99,
            "remove the containers from a2; deploy 1 read replica to west"),
        ("a read replica's host gets a standby", |w| { declare(w, 3, 1); w.run(99); declare(w, 5, 0) }, 99,
            "deploy 2 containers to west; remove the containers from a3; deploy 1 container to a3"),
        ("a standby's host gets a read replica", |w| { declare(w, 5, 0); w.run(99); declare(w, 4, 1) }, 99,
            "remove the containers from a3; deploy 1 read replica to a3"),
        ("its host is drained", |w| { declare(w, 2, 1); w.run(99); w.declare("'a3'", &keys(2, 1)) }, 99,
            "deploy 1 read replica to a2; remove the containers from a3"),
    ]);
}

#[test]
#[rustfmt::skip]
fn a_read_replica_is_repaired_but_never_stands_in_for_a_standby() {
    check_rows(true, &[
        ("it ends", |w| { add_two(w); w.unit("a3").state = ProcessState::Ended }, 99,
            "start the ended processes on a3"),
        ("it hangs", |w| { add_two(w); w.unit("west-reads-0").state = ProcessState::Hung }, 99,
            "restart west-reads-0"),
        ("only it is left", |w| { add_two(w); cut_off_sites(w, &["a1", "a2", "west"]) }, 999, ""),
        ("a standby's host is lost", |w| { add_two(w); cut_off_sites(w, &["a2"]) }, 999, ""),
        ("its host is lost", |w| { declare(w, 2, 1); w.run(99); cut_off_sites(w, &["a3"]) }, 999,
            "deploy 1 read replica to a2"),
    ]);
}

#[test]
fn a_roll_out_restarts_every_cell_once() {
    let mut world = settled(true);
    add_two(&mut world);
    change_a_setting(&mut world);
    let tasks = world.run(99);
    let mut restarted = Vec::from_iter(tasks.split("; ").filter_map(|task| task.strip_prefix("restart ")));
    restarted.sort_unstable();
    assert_eq!(restarted, ["a1", "a2", "a3", "west-0", "west-reads-0"], "{tasks}");
    assert_as_declared(&world);
}

#[test]
fn an_unready_read_replica_stops_only_the_roll_out_of_read_replicas() {
    let mut world = settled(true);
    add_two(&mut world);
    world.unready.insert("west-reads-0".to_owned());
    change_a_setting(&mut world);
    let tasks = world.run(999);
    assert!(
        tasks.contains("restart west-reads-0") && tasks.contains("restart a1"),
        "{tasks}"
    );
    assert!(!tasks.contains("restart a3"), "{tasks}");
    world.unready.clear();
    assert_eq!(world.run(99), "restart a3");
}

#[test]
fn the_preview_announces_no_handover_for_read_replicas() {
    let mut world = World::new(true);
    world.declare("", "rule = 'west', containers = 2, read-replicas = 1");
    world.run(99);
    let new = "rule = 'west', containers = 2, read-replicas = 2, read-port = 6390";
    let changes = changes_after(&mut world, "", new);
    let names = Vec::from_iter(changes.list.into_iter().map(|change| change.setting));
    assert_eq!(names, ["read replicas in east", "read-port"]);
    assert_eq!(changes.interruption, None);
}

/// Returns a declaration that fits into the three hosts of `east`.
fn scaling() -> impl Strategy<Value = WorldEvent> {
    let rules = prop::sample::select(&["east", "west"]);
    (rules, 1..=6_u32, 0..=4_u32, 1..3).prop_map(|(rule, containers, read_replicas, hz)| {
        let read_replicas = read_replicas.min(2 * (3 - containers.div_ceil(2)));
        let keys = format!("containers = {containers}, read-replicas = {read_replicas}");
        WorldEvent::Declare("", format!("rule = '{rule}', {keys}, config = ['hz {hz}']"))
    })
}

proptest! {
    /// `effects.rs` checks each task as it runs.
    #[test]
    fn any_history_with_read_replicas_ends_as_declared(
        history in prop::collection::vec(prop_oneof![4 => event(), 1 => scaling()], 0..40),
    ) {
        let mut world = World::new(true);
        for event in history.into_iter().chain([WorldEvent::Heal]) {
            apply_event(&mut world, event);
        }
        let tasks = world.run(300);
        assert!(world.reconcile(Delivery::Delivered).is_none(), "{:?} after {tasks}", world.step());
        assert_as_declared(&world);
    }
}

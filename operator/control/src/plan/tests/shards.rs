//! Tests the plan of one shard.

use super::settled;
use super::world::{ProcessState, World};
use crate::declaration::SHARDS_KEY_IS_FIXED;
use crate::record::{Record, Removal};
use std::collections::BTreeSet;

fn declare(world: &mut World, keys: &str) {
    world.declare("", &format!("rule = 'east', containers = 3, {keys}"));
}

fn second_shard() -> World {
    let mut world = World::new(true);
    declare(&mut world, "shards = 2");
    world.record = Record::new(world.declaration.instances["orders"].shard(2));
    world.journal = Some(BTreeSet::new());
    world.run(99);
    assert!(world.step().is_settled());
    world
}

#[test]
fn a_shard_is_repaired_until_its_removal_is_allowed() {
    for (keys, removal, is_deleted) in [
        ("shards = 1", None, false),
        ("shards = 1", Some(Removal::WithDataset), false),
        ("shards = 2", Some(Removal::Retired), true),
        ("shards = 2, delete = true", None, false),
        ("shards = 2, delete = true", Some(Removal::WithDataset), true),
    ] {
        let mut world = second_shard();
        declare(&mut world, keys);
        world.record.removal = removal;
        world.unit("west-0").state = ProcessState::Ended;
        world.run(99);
        let running = world
            .units
            .values()
            .filter(|unit| unit.state == ProcessState::Up)
            .count();
        assert_eq!(
            (world.is_deleted, running),
            (is_deleted, if is_deleted { 0 } else { 3 }),
            "{keys}, {removal:?}"
        );
    }
}

#[test]
fn adding_or_removing_the_key_changes_nothing() {
    for (mut world, keys) in [
        (settled(true), "shards = 2"),
        (second_shard(), "config = ['hz 5']"),
    ] {
        let before = world.record.clone();
        declare(&mut world, keys);
        let plan = world.step();
        assert!(
            plan.tasks.is_empty() && plan.wait_reasons[0].starts_with(SHARDS_KEY_IS_FIXED),
            "{plan:?}"
        );
        assert_eq!(world.record, before);
    }
}

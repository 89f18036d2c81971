//! Tests an instance whose journal is paired with another region's.

use super::settled;
use super::world::World;

const DEPLOY: &str = "deploy 1 container to a1; deploy 1 container to a2; deploy 1 container to west";

fn declare(world: &mut World, keys: &str) {
    world.declare("", &format!("rule = 'east', containers = 3, {keys}"));
}

#[test]
fn a_new_mirror_gets_its_cells_once_it_is_paired() {
    let mut world = World::new(true);
    declare(&mut world, "mirror = true");
    assert_eq!(world.run(99), "create the journal");
    assert!(world.step().wait_reasons[0].contains("redoubt mirror add --journal orders"));
    (world.is_paired, world.is_mirror) = (true, true);
    assert_eq!(world.run(99), DEPLOY);
    assert!(world.step().is_settled());
}

#[test]
fn a_switch_is_no_failover_and_a_mirror_gets_new_settings() {
    let mut world = settled(true);
    (world.is_paired, world.is_mirror) = (true, true);
    assert_eq!(world.run(99), "");
    declare(&mut world, "config = ['hz 5']");
    assert_eq!(
        world.run(99),
        format!("{DEPLOY}; restart a1; restart a2; restart west-0")
    );
    (world.is_mirror, world.writer) = (false, Some("a2".to_owned()));
    assert_eq!(world.run(99), "");
    assert_eq!(world.record.master_name(), Some("a2"));
}

#[test]
fn a_fenced_instance_is_not_settled_and_still_gets_new_settings() {
    let mut world = settled(true);
    (world.is_paired, world.is_mirror, world.is_fenced) = (true, true, true);
    declare(&mut world, "config = ['hz 5']");
    assert!(world.run(99).ends_with("restart west-0"));
    assert!(world.step().wait_reasons[0].contains("redoubt mirror rejoin"));
}

#[test]
fn an_instance_is_deleted_only_after_its_pair_has_ended() {
    for is_mirror in [false, true] {
        let mut world = settled(true);
        (world.is_paired, world.is_mirror) = (true, is_mirror);
        declare(&mut world, "delete = true");
        assert_eq!(world.run(99), "");
        assert!(world.step().wait_reasons[0].contains("redoubt mirror remove"));
        world.is_paired = false;
        world.run(99);
        assert!(world.is_deleted);
    }
}

//! Tests pauses, restarts, upgrades, password rotations, quotas and restores.

use super::effects::Delivery;
use super::world::{ProcessState, World};
use super::{check_rows, settled};
use crate::record::Record;
use crate::task::RecordChange;

const DEPLOY: &str = "deploy 1 container to a1; deploy 1 container to a2; deploy 1 container to west";
const ROLL_OUT: &str = "deploy 1 container to a1; deploy 1 container to a2; deploy 1 container to west; \
    restart a2; restart west-0; demote a1, promote a2; restart a1";
const UPGRADE: &str = "version = 'redis 8.2.3', upgrade-from = 'redis 7.2.4'";
const RESTORE: &str = "restore.journal = 'carts'";

fn declare(world: &mut World, keys: &str) {
    world.declare("", &format!("rule = 'east', containers = 3, {keys}"));
}

fn wait_reasons(world: &mut World) -> String {
    world.step().wait_reasons.join("; ")
}

#[test]
#[rustfmt::skip]
fn each_key_gets_the_expected_tasks() {
    check_rows(true, &[
        ("a restart", |w| declare(w, "restart = 'monday'"), 99, ROLL_OUT),
        ("the key restart is removed", |w| { declare(w, "restart = 'monday'"); w.run(99); declare(w, "pause = false") }, 99, ""),
        ("a change while paused", |w| declare(w, "pause = true, config = ['hz 5']"), 99, ""),
        ("a deletion while paused", |w| declare(w, "pause = true, delete = true"), 99, ""),
        ("the master ends while paused", |w| { declare(w, "pause = true"); w.unit("a1").state = ProcessState::Ended }, 99,
            "demote a1, promote a2"),
        ("the pause ends", |w| { declare(w, "pause = true, restart = 'x'"); w.run(9); declare(w, "restart = 'x'") }, 99, ROLL_OUT),
        ("the master has the only copy of a write", |w| { w.has_unique_master = true; declare(w, "restart = 'x'") }, 99, DEPLOY),
        ("that write is repaired", |w| { w.has_unique_master = true; declare(w, "restart = 'x'"); w.run(9); w.has_unique_master = false }, 99,
            "restart a2; restart west-0; demote a1, promote a2; restart a1"),
        ("the running version is declared", |w| declare(w, "version = 'redis 7.2.4'"), 99, ROLL_OUT),
        ("an upgrade", |w| declare(w, UPGRADE), 99, ROLL_OUT),
        ("an upgrade to Valkey", |w| declare(w, "version = 'valkey 8.1.8', upgrade-from = 'redis 7.2.4'"), 99, ROLL_OUT),
        ("a quota", |w| { w.quota.bytes_per_second = Some(1 << 20); declare(w, "disk-quota = '1GiB'") }, 99,
            "set the disk quota to 1GiB, and the rate quota to 1MiB"),
        ("a restore into an instance with data", |w| declare(w, RESTORE), 99, ""),
    ]);
    check_rows(false, &[
        ("a plain master ends while paused", |w| { declare(w, "pause = true"); w.unit("a1").state = ProcessState::Ended }, 99, ""),
    ]);
}

#[test]
fn a_version_that_is_final_or_too_old_changes_nothing() {
    for journal in [true, false] {
        for (keys, reason) in [
            (
                "version = 'redis 8.2.3'",
                "needs the setting upgrade-from = \"redis 7.2.4\"",
            ),
            ("version = 'redis 8.8.0'", "redis 8.8.5 mends that"),
            (
                "version = 'redis 8.2.3', upgrade-from = 'redis 7.0.15'",
                "can't be undone",
            ),
            (
                "version = 'redis 7.0.15', upgrade-from = 'redis 7.2.4'",
                "can't read the data",
            ),
        ] {
            let mut world = settled(journal);
            declare(&mut world, keys);
            assert_eq!(world.run(99), "", "{keys}");
            assert!(wait_reasons(&mut world).contains(reason), "{keys}");
        }
    }
}

#[test]
fn a_running_instance_keeps_its_declaration_and_its_repairs_if_the_new_one_exposes_it() {
    for journal in [true, false] {
        for (line, allows_no_password, key) in [
            ("hz 5", false, "allow-no-password"),
            ("user app on >hunter2", true, "allow-readable-passwords"),
        ] {
            let mut world = settled(journal);
            declare(&mut world, &format!("config = ['{line}']"));
            let declared = world.declaration.instances.get_mut("orders").unwrap();
            declared.allow_no_password = allows_no_password;
            assert_eq!(world.run(99), "", "{line}");
            assert!(wait_reasons(&mut world).contains(key), "{line}");
            assert!(world.record.instance.server.directives.is_empty());
            world.unit("a2").state = ProcessState::Ended;
            assert!(world.run(99).starts_with("start the ended processes on a2"));
        }
    }
}

#[test]
fn an_upgrade_stops_at_a_standby_that_runs_another_version() {
    let mut world = settled(true);
    world.forced_version = Some("redis 7.2.4");
    declare(&mut world, UPGRADE);
    assert_eq!(world.run(99), format!("{DEPLOY}; restart a2"));
    assert_eq!(
        wait_reasons(&mut world),
        "a2 runs redis 7.2.4, and not the declared redis 8.2.3"
    );
}

#[test]
fn plain_servers_swap_their_secrets_only_once_all_accept_both() {
    let mut world = World::new(false);
    declare(&mut world, "secret = 'old'");
    world.record = Record::new(world.declaration.instances["orders"].clone());
    world.run(99);
    for (keys, seconds, secret) in [
        ("secret = 'new', second-secret = 'old'", 99, "old"),
        ("secret = 'old', second-secret = 'new'", 2, "old"),
        ("secret = 'new', second-secret = 'old'", 1, "old"),
        ("secret = 'new'", 99, "old"),
        ("secret = 'new', second-secret = 'old'", 99, "new"),
    ] {
        declare(&mut world, keys);
        world.run(seconds);
        assert_eq!(
            world.record.instance.server.secret.as_deref(),
            Some(secret),
            "{keys}"
        );
    }
}

fn new_with_restore() -> World {
    let mut world = World::new(true);
    declare(&mut world, RESTORE);
    world.record = Record::new(world.declaration.instances["orders"].clone());
    world
}

#[test]
fn a_new_instance_gets_no_container_until_its_restore_is_confirmed() {
    let mut world = new_with_restore();
    for _ in 0..30 {
        world.reconcile(Delivery::ResponseLost);
    }
    declare(&mut world, "pause = false");
    assert_eq!(world.run(99), "");
    assert!(wait_reasons(&mut world).contains("restore is unfinished"));
    declare(&mut world, RESTORE);
    assert_eq!(
        world.run(99),
        format!("restore the data of the journal carts; {DEPLOY}")
    );
}

#[test]
fn an_instance_is_not_restored_again_when_its_record_is_lost() {
    let mut world = new_with_restore();
    world.run(99);
    world.record = Record::new(world.declaration.instances["orders"].clone());
    assert_eq!(world.run(99), "");
}

#[test]
fn an_instance_whose_restore_never_wrote_can_be_deleted() {
    let mut world = new_with_restore();
    assert_eq!(world.run(1), "create the journal");
    declare(&mut world, "delete = true");
    assert_eq!(world.run(99), "delete the instance");
}

#[test]
fn a_part_of_a_restore_gets_no_container_even_without_a_record() {
    let mut world = World::new(true);
    (world.journal, world.is_half_restored) = (Some([0].into()), true);
    assert_eq!(world.run(99), "");
    declare(&mut world, RESTORE);
    assert!(world.run(99).starts_with("restore the data"));
}

#[test]
fn a_source_that_is_corrected_during_the_restore_is_restored_too() {
    let mut world = new_with_restore();
    world.run(1);
    let earlier = world.record.instance.restore.clone().unwrap();
    declare(&mut world, "restore.journal = 'other', disk-quota = '1GiB'");
    world.plan();
    world.record.finish_task(RecordChange::Restored(earlier));
    let expected =
        "set the disk quota to 1GiB, and the rate quota to none; restore the data of the journal other";
    assert_eq!(world.run(99), format!("{expected}; {DEPLOY}"));
    declare(&mut world, "pause = false");
    assert_eq!(world.run(99), "", "removing the key restarts nothing");
}

#[test]
fn removing_the_version_counts_as_an_upgrade() {
    let mut world = settled(true);
    declare(&mut world, "version = 'redis 7.2.4'");
    world.run(99);
    declare(&mut world, "pause = false");
    assert_eq!(world.run(99), "");
    assert!(wait_reasons(&mut world).contains("to the default server can't be undone"));
    declare(&mut world, "upgrade-from = 'redis 7.2.4'");
    assert!(world.run(99).starts_with(DEPLOY));
}

//! Tests the planner in a simulated world, with a table of situations and with random histories.

mod day_two;
mod effects;
mod mirror;
mod read_replicas;
mod shards;
mod world;

use crate::declaration::Counts;
use crate::observed::ServiceFault;
use effects::Delivery;
use proptest::prelude::*;
use world::{ProcessState, World};

/// A test case has four parts: its name, a change to apply to a settled instance, the number of seconds that the operator then runs, and
/// all tasks that the operator is expected to perform.
type Row = (&'static str, fn(&mut World), usize, &'static str);

const DELETE: &str = "rule = 'east', containers = 3, delete = true";
const NEW_SETTING: &str = "rule = 'east', containers = 3, config = ['hz 5']";

/// Runs each row on a settled instance, that is, one for which the operator has no work left. Its master is a1, and its replicas are a2 and
/// west-0.
fn check_rows(journal: bool, rows: &[Row]) {
    let mut mismatches = Vec::new();
    for (situation, apply_event, seconds, expected) in rows {
        let mut world = settled(journal);
        assert_eq!(world.serving().as_deref(), Some("a1"));
        apply_event(&mut world);
        let tasks = world.run(*seconds);
        if tasks != *expected {
            mismatches.push(format!("{situation}: {tasks}"));
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

fn settled(journal: bool) -> World {
    let mut world = World::new(journal);
    world.run(100);
    world
}

fn cut_off_sites(world: &mut World, sites: &[&str]) {
    world.cut_off = sites.iter().map(|site| (*site).to_owned()).collect();
}

fn wipe(world: &mut World, name: &str) {
    let unit = world.unit(name);
    unit.data.clear();
    let site = unit.site.clone();
    world.start(name, &site);
}

#[test]
fn a_declaration_becomes_a_journal_and_containers() {
    assert_eq!(
        World::new(true).run(100),
        "create the journal; deploy 1 container to a1; deploy 1 container to a2; deploy 1 container to west"
    );
}

#[test]
#[rustfmt::skip]
fn each_situation_of_cells_gets_the_expected_tasks() {
    check_rows(true, &[
        ("a replica ends", |w| w.unit("a2").state = ProcessState::Ended, 99,
            "start the ended processes on a2"),
        ("a replica stalls", |w| w.unit("a2").state = ProcessState::Hung, 29, ""),
        ("a replica hangs", |w| w.unit("a2").state = ProcessState::Hung, 99, "restart a2"),
        ("the master ends", |w| w.unit("a1").state = ProcessState::Ended, 99,
            "demote a1, promote a2; start the ended processes on a1"),
        ("the master's cluster fails", |w| cut_off_sites(w, &["a1", "a2", "a3"]), 999,
            "demote a1, promote west-0"),
        ("it has just returned", |w| { cut_off_sites(w, &["a1", "a2"]); w.run(9); cut_off_sites(w, &[]) }, 29, ""),
        ("it has returned", |w| { cut_off_sites(w, &["a1", "a2"]); w.run(9); cut_off_sites(w, &[]) }, 99,
            "demote west-0, promote a1"),
        ("a host is silent", |w| cut_off_sites(w, &["a2"]), 99, ""),
        ("a host is lost", |w| cut_off_sites(w, &["a2"]), 999, "deploy 1 container to a3"),
        ("the journal has no quorum", |w| w.has_quorum = false, 999, ""),
        ("the journal is gone", |w| w.journal = None, 999, ""),
        ("it is gone before a deletion", |w| { w.journal = None; w.declare("", DELETE) }, 999, ""),
        ("the instance vanishes from the file", |w| w.declaration.instances.clear(), 999, ""),
        ("the port changes", |w| w.declare("", "rule = 'east', containers = 3, port = 1"), 999, ""),
        ("more containers", |w| w.declare("", "rule = 'east', containers = 4"), 99,
            "deploy 2 containers to west"),
        ("fewer containers", |w| w.declare("", "rule = 'east', containers = 2"), 99,
            "remove the containers from a2"),
        ("fewer, while one is cut off", |w| { cut_off_sites(w, &["west"]); w.declare("", "rule = 'east', containers = 2") }, 99, ""),
        ("the master's host is drained", |w| w.declare("'a1'", "rule = 'east', containers = 3"), 99,
            "deploy 1 container to a3; demote a1, promote a2; remove the containers from a1"),
        ("a setting changes", |w| w.declare("", NEW_SETTING), 99,
            "deploy 1 container to a1; deploy 1 container to a2; deploy 1 container to west; \
             restart a2; restart west-0; demote a1, promote a2; restart a1"),
        ("a deletion", |w| w.declare("", DELETE), 99,
            "remove the containers from a1; remove the containers from a2; remove the containers from west; \
             export a last base; delete the instance"),
        ("a deletion, while a cluster is cut off", |w| { cut_off_sites(w, &["west"]); w.declare("", DELETE) }, 999,
            "remove the containers from a1; remove the containers from a2"),
    ]);
}

#[test]
fn a_roll_out_waits_until_the_restarted_standby_is_ready() {
    let mut world = settled(true);
    world.declare("", NEW_SETTING);
    let mut tasks = String::new();
    while !tasks.contains("restart west-0") {
        assert!(world.now < 999, "{tasks}");
        tasks += &world.run(1);
    }
    world.unready.insert("west-0".to_owned());
    assert_eq!(world.run(999), "");
    assert!(world.step().wait_reasons[0].contains("readiness probe"));
    world.unready.clear();
    assert_eq!(world.run(99), "demote a1, promote a2; restart a1");
}

fn fault(cell: &str, is_outage: bool) -> Option<ServiceFault> {
    Some(ServiceFault {
        cell: cell.to_owned(),
        is_outage,
        text: "the probe fails".to_owned(),
    })
}

#[test]
fn a_master_whose_probe_fails_is_neither_settled_nor_restarted() {
    for is_outage in [false, true] {
        let mut world = settled(true);
        world.fault = fault("a1", is_outage);
        assert_eq!(world.run(999), "");
        assert!(world.step().wait_reasons[0].contains("the probe fails"));
    }
}

#[test]
fn a_roll_out_stops_at_an_outage_but_not_at_writes_that_fail() {
    let mut world = settled(true);
    world.fault = fault("a2", true);
    world.declare("", NEW_SETTING);
    assert!(world.run(999).ends_with("demote a1, promote a2"));
    world.fault = fault("a2", false);
    assert_eq!(world.run(99), "restart a1");
}

#[test]
fn unready_standbys_get_new_settings_first_and_in_sequence() {
    let mut world = settled(true);
    world.unready.extend(["a2", "west-0"].map(str::to_owned));
    world.declare("", NEW_SETTING);
    assert_eq!(
        world.run(999),
        "deploy 1 container to a1; deploy 1 container to a2; deploy 1 container to west; restart a2"
    );
    world.unready.remove("a2");
    assert_eq!(world.run(999), "restart west-0");
    world.unready.clear();
    assert_eq!(world.run(99), "demote a1, promote a2; restart a1");
}

#[test]
fn a_manual_failover_is_not_recorded_as_a_lost_lease() {
    for (released_by, reason) in [(Some("a1"), "has handed over"), (None, "has lost its lease")] {
        let mut world = settled(true);
        (world.writer, world.released_by) = (Some("a2".to_owned()), released_by.map(str::to_owned));
        let tasks = world.step().tasks;
        assert!(tasks[0].1.contains(reason), "{tasks:?}");
    }
}

#[test]
fn a_handover_whose_successor_does_not_serve_yet_is_not_recorded_as_a_failure() {
    for (released_by, reason) in [(Some("a1"), "has handed over"), (None, "has failed")] {
        let mut world = settled(true);
        world.unit("a1").state = ProcessState::Hung;
        (world.writer, world.released_by) = (None, released_by.map(str::to_owned));
        let tasks = world.plan().tasks;
        assert!(tasks[0].1.contains(reason), "{tasks:?}");
    }
}

#[test]
fn h26_after_a_recovery_no_server_is_stopped_until_every_cell_has_joined() {
    // `None` stands for a record that an earlier release wrote, because such a record has no cluster id.
    for id in [None, Some("0".to_owned())] {
        recover_with_record_of(id);
    }
}

fn recover_with_record_of(cluster: Option<String>) {
    let mut world = settled(true);
    assert_eq!(world.record.cluster.as_deref(), Some("0"));
    world.record.cluster = cluster;
    world.cluster += 1;
    assert_eq!(world.run(999), "");
    assert!(world.step().wait_reasons[0].contains("save their data"));
    // Change the cells' settings. The settings include the journal's endpoints, so a recovery onto other nodes has the same effect.
    world.declare("", NEW_SETTING);
    assert_eq!(
        world.run(999),
        "deploy 1 container to a1; deploy 1 container to a2; deploy 1 container to west"
    );
    // The standbys restart and join the recovered journal. The former master still has the last copy of the data.
    world.unit("a2").state = ProcessState::Ended;
    world.unit("west-0").state = ProcessState::Ended;
    assert_eq!(
        world.run(999),
        "start the ended processes on a2; start the ended processes on west; demote a1, promote a2"
    );
    world.declare("", DELETE);
    assert!(!world.run(999).contains("remove"));
    world.declare("", NEW_SETTING);
    world.run(99);
    world.unit("a1").state = ProcessState::Ended;
    assert_eq!(world.run(99), "start the ended processes on a1");
    world.unit("a1").state = ProcessState::Hung;
    assert_eq!(world.run(99), "restart a1");
}

#[test]
#[rustfmt::skip]
fn each_situation_of_plain_servers_gets_the_expected_tasks() {
    check_rows(false, &[
        ("a replica ends", |w| w.unit("a2").state = ProcessState::Ended, 99,
            "start the ended processes on a2; make a2 a replica of a1"),
        ("the master stalls", |w| w.unit("a1").state = ProcessState::Hung, 4, ""),
        ("the master hangs", |w| w.unit("a1").state = ProcessState::Hung, 29,
            "demote a1, promote a2; direct the clients in west to a2; make west-0 a replica of a2"),
        ("the other cluster is ahead", |w| { cut_off_sites(w, &["a2"]); w.run(2); cut_off_sites(w, &["a1"]) }, 6,
            "demote a1, promote west-0"),
        ("the old master returns", |w| { cut_off_sites(w, &["a1"]); w.run(9); cut_off_sites(w, &[]) }, 99,
            "make a1 a replica of a2"),
        ("the master restarts empty", |w| wipe(w, "a1"), 1, "demote a1, promote a2"),
        ("it does, and the replicas are cut off", |w| { cut_off_sites(w, &["a2", "west"]); wipe(w, "a1") }, 99, ""),
        ("only stale replicas are left", |w| { cut_off_sites(w, &["a2", "west"]); w.run(9); cut_off_sites(w, &["a1"]) }, 99, ""),
        ("all restart", |w| { w.start("a1", "a1"); w.start("a2", "a2"); w.start("west-0", "west") }, 1,
            "promote a1"),
        ("the master's agent dies", |w| w.dead_agents = ["a1".to_owned()].into(), 99, ""),
        ("only the operator loses the master", |w| w.hidden_from_operator = ["a1".to_owned()].into(), 99, ""),
        ("a deletion", |w| w.declare("", DELETE), 99,
            "stop writes on a1 and export a last base; remove the containers from a1; \
             remove the containers from a2; remove the containers from west; delete the instance"),
        ("the operator reaches no server", |w| w.units.values_mut().for_each(|unit| unit.state = ProcessState::Hung), 999, ""),
        ("the successor's removal may still arrive",
            |w| { w.record.condemned.insert("a2".to_owned()); wipe(w, "a1") }, 2,
            "deploy 1 container to a2; demote a1, promote a2"),
        ("a master with unknown data turns up",
            |w| { w.record.sites.remove("a2"); w.unit("a2").follows = None }, 999, ""),
        ("a deletion fails, and is called off",
            |w| { w.declare("", DELETE); w.reconcile(Delivery::ResponseLost); w.declare("", "rule = 'east', containers = 3") }, 99,
            "allow writes on a1 again"),
    ]);
}

/// Gives the instance a virtual IP. After this change has been rolled out, the master is on a2.
fn add_address(world: &mut World) {
    // The parser refuses a virtual IP for an instance that uses Kubernetes, so add the address directly. These tests treat west-0, which
    // runs in Kubernetes, as if it ran on a third host.
    let instance = world.declaration.instances.get_mut("orders").unwrap();
    instance.server.addresses.push(redoubt_workload::Address {
        ip: [10, 0, 0, 1].into(),
        prefix: 24,
    });
    world.run(100);
    assert_eq!(world.serving().as_deref(), Some("a2"));
}

fn unplug(world: &mut World, sites: &[&str]) {
    add_address(world);
    world.unplugged = sites.iter().map(|site| (*site).to_owned()).collect();
    assert!(world.step().wait_reasons[0].contains("can't hold the virtual IP 10.0.0.1: no link"));
}

fn stop_masters_agent(world: &mut World, leaves_addresses: bool) {
    add_address(world);
    (world.dead_agents, world.leaves_addresses) = (["a2".to_owned()].into(), leaves_addresses);
}

#[test]
#[rustfmt::skip]
fn the_master_moves_when_it_cannot_hold_the_virtual_ip() {
    check_rows(true, &[
        ("the master's link has just failed", |w| unplug(w, &["a2"]), 3, ""),
        ("it stays down", |w| unplug(w, &["a2"]), 99, "demote a2, promote a1"),
        ("so does the best standby's", |w| unplug(w, &["a1", "a2"]), 999, "demote a2, promote west-0"),
        ("no host can hold the address", |w| unplug(w, &["a1", "a2", "west"]), 999, ""),
        ("only a standby can't", |w| unplug(w, &["a1"]), 999, ""),
        ("the master's agent stops", |w| stop_masters_agent(w, false), 99, "demote a2, promote a1"),
        ("it leaves the address", |w| stop_masters_agent(w, true), 99, ""),
        ("it never returns", |w| stop_masters_agent(w, true), 999,
            "deploy 1 container to a3; demote a2, promote a1"),
    ]);
}

#[derive(Clone, Debug)]
enum WorldEvent {
    Operate(Delivery, usize),
    Fail(usize, ProcessState),
    Wipe(usize),
    Cut(&'static str),
    Mute(&'static str),
    Hide(&'static str),
    LoseQuorum,
    Heal,
    Declare(&'static str, String),
}

fn event() -> impl Strategy<Value = WorldEvent> {
    use prop::sample::select;
    let site = || select(&["a1", "a2", "a3", "west"]);
    let keys = (select(&["east", "west"]), 1..=4, 1..3, prop::bool::weighted(0.2)).prop_map(
        |(rule, count, hz, delete)| {
            format!("rule = '{rule}', containers = {count}, config = ['hz {hz}'], delete = {delete}")
        },
    );
    prop_oneof![
        8 => select(&[1, 1, 2, 7, 35, 110]).prop_map(|seconds| WorldEvent::Operate(Delivery::Delivered, seconds)),
        3 => select(&[Delivery::RequestLost, Delivery::ResponseLost]).prop_map(|delivery| WorldEvent::Operate(delivery, 1)),
        3 => (0..4_usize, select(&[ProcessState::Ended, ProcessState::Hung])).prop_map(|(index, state)| WorldEvent::Fail(index, state)),
        1 => (0..4_usize).prop_map(WorldEvent::Wipe),
        1 => site().prop_map(WorldEvent::Cut),
        1 => site().prop_map(WorldEvent::Mute),
        1 => site().prop_map(WorldEvent::Hide),
        1 => Just(WorldEvent::LoseQuorum),
        3 => Just(WorldEvent::Heal),
        3 => (select(&["", "'a1'", "'a2'"]), keys).prop_map(|(drain, keys)| WorldEvent::Declare(drain, keys)),
    ]
}

fn apply_event(world: &mut World, event: WorldEvent) {
    let nth = |index| world.units.keys().cycle().nth(index).cloned();
    match event {
        WorldEvent::Operate(delivery, seconds) => (0..seconds).for_each(|_| drop(world.reconcile(delivery))),
        WorldEvent::Fail(index, state) => nth(index).iter().for_each(|name| world.unit(name).state = state),
        WorldEvent::Wipe(index) => nth(index).iter().for_each(|name| wipe(world, name)),
        WorldEvent::Cut(site) => world.cut_off.extend([site.to_owned()]),
        WorldEvent::Mute(site) => world.dead_agents.extend([site.to_owned()]),
        WorldEvent::Hide(site) => world.hidden_from_operator.extend([site.to_owned()]),
        WorldEvent::LoseQuorum => world.has_quorum = false,
        WorldEvent::Heal => {
            (world.cut_off, world.dead_agents, world.hidden_from_operator) = Default::default();
            world.has_quorum = true;
        }
        WorldEvent::Declare(drain, keys) => world.declare(drain, &keys),
    }
}

proptest! {
    /// `effects.rs` checks each task as it runs.
    #[test]
    fn any_history_ends_as_declared_and_no_task_loses_data(
        journal: bool,
        history in prop::collection::vec(event(), 0..40),
    ) {
        let mut world = World::new(journal);
        for event in history.into_iter().chain([WorldEvent::Heal]) {
            apply_event(&mut world, event);
        }
        // If all plain servers hang, the operator can't distinguish that from a firewall that blocks its own connections, so a person must
        // act. Simulate that person by ending one server.
        if !journal && world.units.values().all(|unit| unit.state == ProcessState::Hung) {
            apply_event(&mut world, WorldEvent::Fail(0, ProcessState::Ended));
        }
        let tasks = world.run(300);
        assert!(world.reconcile(Delivery::Delivered).is_none(), "{:?} after {tasks}", world.step());
        assert_as_declared(&world);
    }
}

fn assert_as_declared(world: &World) {
    if world.is_deleted {
        return assert!(world.workloads.is_empty() && world.journal.is_none());
    }
    let instance = &world.declaration.instances["orders"];
    let site = |name: &String| &world.declaration.sites[&world.units[name].site];
    let master = world.serving().unwrap();
    assert!(!instance.delete);
    assert_eq!(site(&master).cluster, instance.home);
    for (cluster, counts) in instance.cluster_counts() {
        let in_cluster = world.units.keys().filter(|name| site(name).cluster == *cluster);
        let read_replicas = in_cluster
            .clone()
            .filter(|name| world.units[*name].is_read_replica);
        assert_eq!(read_replicas.count(), counts.read_replicas as usize);
        assert_eq!(in_cluster.count(), counts.total() as usize);
    }
    for (name, unit) in &world.units {
        assert!(
            unit.state == ProcessState::Up && !unit.frozen && !site(name).drained,
            "{name}: {unit:?}"
        );
        assert_eq!(unit.kind, instance.workload(Counts::ONE_CONTAINER, &[]).kind);
        assert!(instance.journal || unit.data == world.units[&master].data);
    }
}

#[test]
fn a_handover_is_announced_exactly_if_it_follows() {
    const NEW_SECRET: &str = "rule = 'east', containers = 3, secret = 'other'";
    for (drain, keys, settings) in [
        ("", "rule = 'east', containers = 3", ""),
        ("", NEW_SETTING, "config hz"),
        ("", NEW_SECRET, "secret"),
        ("", "rule = 'east', containers = 4", "containers in west"),
        ("'a1'", "rule = 'east', containers = 3", ""),
        ("'a2'", "rule = 'east', containers = 3", ""),
        (
            "",
            "rule = 'west', containers = 3",
            "master's cluster; containers in east; containers in west",
        ),
    ] {
        let mut world = settled(true);
        let changes = changes_after(&mut world, drain, keys);
        let names = Vec::from_iter(changes.list.into_iter().map(|change| change.setting));
        assert_eq!(names.join("; "), settings);
        let expected = world
            .run(200)
            .contains("demote")
            .then_some(super::Interruption::Handover);
        assert_eq!(changes.interruption, expected, "{drain} {keys}");
    }
}

#[test]
fn a_restart_is_announced_if_no_replica_can_take_over() {
    let mut world = World::new(true);
    world.declare("", "rule = 'east', containers = 1");
    world.run(100);
    let changes = changes_after(&mut world, "", "rule = 'east', containers = 1, config = ['hz 5']");
    assert_eq!(changes.interruption, Some(super::Interruption::Restart));
}

fn changes_after(world: &mut World, drain: &str, keys: &str) -> super::changes::Changes {
    let earlier = world.record.instance.clone();
    world.declare(drain, keys);
    let observed = world.observe();
    world.record.update_from(&world.declaration, &observed);
    super::changes(&world.declaration, &earlier, &world.record, &observed)
}

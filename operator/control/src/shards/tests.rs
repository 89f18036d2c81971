//! Tests a dataset's plan against the real rules of slot records.

use super::plan::{Plan, Step, plan};
use crate::declaration::{Instance, SHARDS_KEY_IS_FIXED, parse};
use crate::record::Record;
use proptest::prelude::*;
use redoubt_dataset::plan::even_split;
use redoubt_shards::{CellAddress, Change, Master, Shard, SlotMap, SlotRecord, Slots, shard_name};
use redoubt_types::{ClusterId, Epoch, JournalName, Offset};

fn declared(name: &str, keys: &str) -> Instance {
    let text = format!(
        "clusters.c.hosts.h = 'h:1'\nrules.r.master = 'c'\ninstances.{name} = {{ rule = 'r', containers = 1, secret = 's', {keys} }}"
    );
    parse(text.as_bytes()).unwrap().instances[name].clone()
}

fn journal(number: u32) -> JournalName {
    shard_name("d", number).unwrap()
}

#[derive(Default)]
struct World {
    map: SlotMap,
    records: Vec<Record>,
    is_mirror: bool,
}

impl World {
    fn with_shards(count: u32) -> World {
        let mut world = World::default();
        world.run(&format!("shards = {count}"), 99);
        world
    }

    fn change(&mut self, journal: &JournalName, change: Change) {
        let before: SlotRecord = self.map.record(journal).cloned().unwrap_or_default();
        self.map.insert(Shard {
            journal: journal.clone(),
            cluster: ClusterId::new([1; 16]),
            record: before.changed(change, Offset::default()).unwrap(),
            tail: Offset::default(),
        });
    }

    /// Takes up to `steps` steps. Returns their texts, and the reason to wait.
    fn run(&mut self, keys: &str, steps: usize) -> String {
        let (declared, mut texts) = (declared("d", keys), Vec::new());
        for _ in 0..steps {
            let step = match plan(&declared, &self.records, &self.map, self.is_mirror) {
                Plan::Take(step) => step,
                Plan::Settled => break,
                Plan::Wait(why) => {
                    texts.push(why);
                    break;
                }
            };
            texts.push(step.to_string());
            self.take(&declared, step);
        }
        texts.join("; ")
    }

    fn take(&mut self, declared: &Instance, step: Step) {
        match step {
            Step::Create(count) => {
                for (number, slots) in (1..).zip(even_split(count)) {
                    self.change(&journal(number), Change::Create(slots));
                }
            }
            Step::Add(number) => self.change(&journal(number), Change::Create(Slots::default())),
            Step::Manage(numbers) => {
                for number in numbers {
                    self.records.push(Record::new(declared.shard(number)));
                    let master = Master {
                        epoch: Epoch::new(1).unwrap(),
                        cluster: ClusterId::new([1; 16]),
                        cell: CellAddress::default(),
                        link_address: String::new(),
                        secret: String::new(),
                    };
                    self.change(&journal(number), Change::Begin(master));
                }
            }
            Step::Move(moved) => {
                self.change(&moved.source, Change::Disown(moved.slots.clone()));
                self.change(&moved.target, Change::Assign(moved.slots, 1));
            }
            Step::Retire(journal) => self.change(&journal, Change::Retire),
            Step::SetRemoval(name, removal) => {
                self.records
                    .iter_mut()
                    .find(|record| record.instance.name == name)
                    .unwrap()
                    .removal = removal;
            }
        }
    }

    fn finish_removals(&mut self) {
        for record in self.records.extract_if(.., |record| record.removal.is_some()) {
            self.map
                .shards
                .retain(|shard| shard.journal.as_str() != record.instance.name);
        }
    }
}

#[test]
#[rustfmt::skip]
fn each_declaration_gets_the_expected_steps() {
    assert_eq!(World::default().run("shards = 2", 99), "create the shards; manage the cells of shard 1, 2");
    assert_eq!(World::default().run("shards = 2, delete = true", 99), "");
    for (keys, steps) in [
        ("shards = 2", ""),
        ("shards = 3", "add shard 3; manage the cells of shard 3; move 2730 slots from d-1 to d-3; move 2731 slots from d-2 to d-3"),
        ("shards = 1", "move 8192 slots from d-2 to d-1; retire d-2; allow the removal of d-2"),
        ("shards = 1, delete = true", "allow the removal of d-1; allow the removal of d-2"),
        ("shards = 1, delete = true, pause = true", "it is paused: to resume, remove `pause` from its declaration"),
        ("shards = 3, port = 7000", "d-1 does not have the declared port or version"),
        ("shards = 3, version = 'redis 7.0.0'", "d-1 does not have the declared port or version"),
    ] {
        assert_eq!(World::with_shards(2).run(keys, 99), steps, "{keys}");
    }
}

#[test]
fn no_removal_begins_during_a_move() {
    let mut world = World::with_shards(2);
    world.run("shards = 3", 2);
    let (target, slots, planned) = (journal(3), (0..9).collect(), (0..9).collect());
    world.change(
        &journal(1),
        Change::Open {
            target,
            slots,
            planned,
        },
    );
    for keys in ["shards = 2", "shards = 3, delete = true"] {
        assert!(
            world.run(keys, 99).starts_with("slots are moving between shards"),
            "{keys}"
        );
    }
}

#[test]
fn a_deletion_can_be_called_off_and_lost_slots_get_no_empty_shard() {
    let mut world = World::with_shards(2);
    world.run("shards = 2, delete = true", 1);
    assert_eq!(world.run("shards = 2", 99), "call off the removal of d-1");
    world.run("shards = 2, delete = true", 1);
    world.finish_removals();
    assert!(
        world
            .run("shards = 2", 99)
            .starts_with("the slots 0-8191 have no owner")
    );
    world.map.shards.clear();
    assert_eq!(
        world.run("shards = 2", 99),
        "the journal d-2 is gone, or is not a shard"
    );
}

#[test]
fn s18_an_unfinished_restore_is_not_completed_with_empty_shards() {
    let mut world = World::default();
    world.change(&journal(1), Change::CreateLoading(even_split(2).remove(0)));
    assert!(
        world
            .run("shards = 2", 99)
            .starts_with("its restore or adoption has not finished")
    );
}

#[test]
fn the_existing_journals_get_verdicts_while_a_declaration_is_refused() {
    let judged = |keys, existing: &[&str], is_dataset| {
        Vec::from_iter(crate::monitor::journals_of(
            &declared("d", keys),
            existing,
            is_dataset,
        ))
    };
    assert_eq!(judged("shards = 1", &["d-2"], true), ["d-1", "d-2"]);
    assert_eq!(judged("shards = 1", &["d"], false), ["d"]);
    assert_eq!(judged("port = 7000", &["d-1"], true), ["d-1"]);
    assert_eq!(judged("port = 7000", &["d-1"], false), ["d"]);
}

#[test]
fn an_instance_without_shards_keeps_its_name() {
    for (name, reason) in [
        ("d", SHARDS_KEY_IS_FIXED),
        (
            "d-5",
            "the instance d-5 still exists, and its name is reserved for a shard",
        ),
    ] {
        let mut world = World::default();
        world.records.push(Record::new(declared(name, "port = 7000")));
        assert_eq!(world.run("shards = 2", 99), reason);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn changes_of_the_number_lose_no_slot_and_end_balanced(
        history in prop::collection::vec((1..6, 0..8_usize, any::<bool>()), 1..8),
    ) {
        let mut world = World::with_shards(3);
        for (count, steps, removes) in history.into_iter().chain([(4, 99, true); 2]) {
            world.run(&format!("shards = {count}"), steps);
            if removes {
                world.finish_removals();
            }
            prop_assert!(world.map.unowned().is_empty());
        }
        let sizes = Vec::from_iter(world.map.shards.iter().map(|shard| shard.record.slots.len()));
        prop_assert_eq!((sizes, world.records.len()), (vec![4096; 4], 4));
    }
}

#[test]
fn a_mirror_only_runs_the_cells_of_the_shards_that_it_gets() {
    let (mut world, keys) = (World::default(), "shards = 3, mirror = true");
    assert!(world.run(keys, 9).contains("redoubt mirror add --dataset d"));
    world.is_mirror = true;
    for (number, slots) in (1..).zip(even_split(2)) {
        world.change(&journal(number), Change::Create(slots));
        let same_count = format!("shards = {number}, mirror = true");
        assert_eq!(
            world.run(&same_count, 9),
            format!("manage the cells of shard {number}")
        );
    }
    assert!(
        world
            .run(keys, 9)
            .starts_with("it mirrors 2 shards, and would change that to 3")
    );
}

#[test]
fn a_dataset_without_a_password_gets_no_shard() {
    let mut open = declared("d", "shards = 2");
    open.server.secret = None;
    let plan = plan(&open, &[], &SlotMap::default(), false);
    assert!(
        matches!(&plan, Plan::Wait(why) if why.contains("allow-no-password")),
        "{plan:?}"
    );
}

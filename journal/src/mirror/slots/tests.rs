//! Moves slots among three shards, while each mirror copies at its own pace from readings of any age.

use super::rules::{Comparison, Step, mirrored_part};
use proptest::prelude::*;
use redoubt_env::planted::assert_catches;
use redoubt_shards::{Change, Incoming, SlotRecord, Slots, shard_name};
use redoubt_types::{Offset, WallTime};
use std::sync::Arc;

const SHARDS: usize = 3;

#[derive(Default)]
struct Shard {
    record: SlotRecord,
    /// For each offset, the slots whose keys the shard has.
    keys: Vec<Slots>,
    readings: Vec<(SlotRecord, Offset)>,
    mirror: Arc<SlotRecord>,
    mirror_tail: usize,
}

impl Shard {
    fn tail(&self) -> Offset {
        Offset::new(self.keys.len() as u64 - 1)
    }

    fn change(&mut self, change: Change) {
        self.record = self.record.changed(change, self.tail()).unwrap();
        self.readings.push((mirrored_part(&self.record), self.tail()));
    }

    /// Stores or deletes the keys of `slots`.
    fn write(&mut self, slots: &Slots) {
        self.keys.push(self.keys.last().unwrap() ^ slots);
    }

    fn has_current_mirror(&self) -> bool {
        self.mirror.revision == self.record.revision
    }
}

struct Dataset([Shard; SHARDS]);

impl Dataset {
    fn new() -> Dataset {
        Dataset(std::array::from_fn(|n| {
            let (mut shard, slots) = (Shard::default(), Slots::from_iter([n as u16]));
            shard.keys.push(slots.clone());
            shard.change(Change::Create(slots));
            shard.mirror = shard.record.clone().into();
            shard
        }))
    }

    fn move_slot(&mut self, slot: u16, to: usize, waits_for_mirrors: bool) {
        let from = self
            .0
            .iter()
            .position(|shard| shard.record.slots.contains(slot))
            .unwrap();
        let Ok([source, target]) = self.0.get_disjoint_mut([from, to]) else {
            return;
        };
        if waits_for_mirrors && !(source.has_current_mirror() && target.has_current_mirror()) {
            return;
        }
        let (slots, name) = (Slots::from_iter([slot]), shard_name("d", 1).unwrap());
        source.change(Change::Open {
            target: name.clone(),
            slots: slots.clone(),
            planned: slots.clone(),
        });
        target.change(Change::Accept(Incoming {
            id: 0,
            source: name,
            slots: slots.clone(),
        }));
        target.write(&slots);
        source.change(Change::Give(WallTime::default()));
        target.change(Change::Take(source.record.generation + 1));
        source.write(&slots);
        source.change(Change::Close);
    }

    /// Takes one step of a mirror with a reading that is `age` changes old.
    fn copy(&mut self, n: usize, age: usize) {
        let others = [1, 2].map(|distance| self.0[(n + distance) % SHARDS].mirror.clone());
        let shard = &mut self.0[n];
        let (source, source_tail) = &shard.readings[shard.readings.len().saturating_sub(1 + age)];
        let tail = Offset::new(shard.mirror_tail as u64);
        let comparison = Comparison {
            own: &shard.mirror,
            copied: shard.mirror.revision,
            tail,
            source,
            source_tail: *source_tail,
        };
        match comparison.next_step(&others) {
            _ if comparison.stream_limit() > tail => shard.mirror_tail += 1,
            Some(Step::Commit(record)) => shard.mirror = record.into(),
            _ => {}
        }
    }

    /// Checks the owners that a promotion would choose.
    fn check(&self, needs_owners: bool) {
        for slot in 0..SHARDS as u16 {
            let mut owners = Vec::from_iter(self.0.iter().filter(|shard| shard.mirror.slots.contains(slot)));
            let latest = owners.iter().map(|shard| shard.mirror.generation).max();
            owners.retain(|shard| Some(shard.mirror.generation) == latest);
            match owners[..] {
                [] => assert!(!needs_owners, "a slot has no owner"),
                [owner] => assert!(
                    owner.keys[owner.mirror_tail].contains(slot),
                    "an owner lacks its keys"
                ),
                _ => panic!("a slot has two owners"),
            }
        }
    }
}

#[test]
fn r09_a_mirror_keeps_a_slot_until_the_targets_mirror_has_it() {
    let mut dataset = Dataset::new();
    dataset.move_slot(0, 1, true);
    for n in [0, 0, 0, 1, 1, 0, 0] {
        dataset.copy(n, 0);
        dataset.check(true);
    }
    assert!(dataset.0[0].mirror.slots.is_empty());
}

#[test]
fn catches_r09() {
    assert_catches(
        "r09_a_mirror_keeps_a_slot_until_the_targets_mirror_has_it",
        "r09_mirror_gives_at_once",
    );
}

proptest! {
    /// Moves that don't wait for the mirrors stand for repairs, and for a mirror that was removed and added again.
    #[test]
    fn each_slot_has_one_owner_with_its_keys_and_the_mirrors_catch_up(
        waits_for_mirrors: bool,
        events in prop::collection::vec((0..5, 0..SHARDS, 0..6_usize), 0..200),
    ) {
        let mut dataset = Dataset::new();
        for (kind, shard, number) in events {
            match kind {
                0 => dataset.move_slot((number % SHARDS) as u16, shard, waits_for_mirrors),
                1 => dataset.copy(shard, number),
                _ => dataset.copy(shard, 0),
            }
            dataset.check(waits_for_mirrors);
        }
        for step in 0..400 {
            dataset.copy(step % SHARDS, 0);
            dataset.check(waits_for_mirrors);
        }
        prop_assert!(dataset.0.iter().all(|shard| shard.has_current_mirror() && shard.mirror_tail + 1 == shard.keys.len()));
    }
}

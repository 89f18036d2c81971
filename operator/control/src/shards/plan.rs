//! Chooses the next step for a dataset. This module is pure.
//!
//! A lower number of shards removes only retired shards. A journal admits its retirement only while it has no slot and no move, and accepts
//! no slot afterwards. So an outdated map can't cause the removal of a shard with keys.

use crate::declaration::{Instance, SHARDS_KEY_IS_FIXED, split_name};
use crate::record::{Record, Removal};
use redoubt_dataset::Move;
use redoubt_dataset::plan::rebalance;
use redoubt_shards::{Shard, SlotMap, split_shard_name};
use redoubt_types::JournalName;
use std::collections::BTreeMap;
use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// The dataset is as declared.
    Settled,
    Take(Step),
    /// No step is possible now. The text says why.
    Wait(String),
}

/// The next step, if the dataset needs one. The error is the reason to wait.
type NextStep = Result<Option<Step>, String>;

/// Each step can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Creates this many shards, and divides all slots among them.
    Create(u32),
    /// Creates the shard with this number, without slots.
    Add(u32),
    /// Stores the first record of these shards, so that they get cells.
    Manage(Vec<u32>),
    Move(Move),
    Retire(JournalName),
    SetRemoval(String, Option<Removal>),
}

/// The maps have the shards' numbers as keys.
struct Inputs<'a> {
    declared: &'a Instance,
    map: &'a SlotMap,
    shards: BTreeMap<u32, &'a Shard>,
    records: BTreeMap<u32, &'a Record>,
    is_moving: bool,
}

/// `records` may include those of other instances. A mirror gets its shards and slots from its source.
pub(super) fn plan(declared: &Instance, records: &[Record], map: &SlotMap, is_mirror: bool) -> Plan {
    next_step(declared, records, map, is_mirror)
        .map_or_else(Plan::Wait, |step| step.map_or(Plan::Settled, Plan::Take))
}

fn next_step(declared: &Instance, records: &[Record], map: &SlotMap, is_mirror: bool) -> NextStep {
    let shards = map
        .shards
        .iter()
        .filter_map(|shard| Some((split_shard_name(&shard.journal)?.1, shard)));
    let inputs = Inputs {
        declared,
        map,
        shards: shards.collect(),
        records: own_records(&declared.name, records)?,
        is_moving: map.shards.iter().any(|shard| shard.record.is_moving()),
    };
    if declared.pause {
        return Err("it is paused: to resume, remove `pause` from its declaration".to_owned());
    }
    for (number, record) in &inputs.records {
        let removal = inputs.removal(*number, record.removal);
        if removal != record.removal {
            return Ok(Some(Step::SetRemoval(record.instance.name.clone(), removal)));
        }
    }
    if inputs.is_moving && !inputs.records.is_empty() {
        return Err("slots are moving between shards: see `redoubt shards list`".to_owned());
    }
    if declared.delete {
        return Ok(None);
    }
    if let Some(why) = declared.exposure() {
        return Err(format!("{why}, so it gets no new shard"));
    }
    if declared.mirror && map.shards.is_empty() && inputs.records.is_empty() {
        return Err(format!(
            "it gets its shards once it is a mirror: run `redoubt mirror add --dataset {}` at the source",
            declared.name
        ));
    }
    let count = declared.shards.unwrap_or(1);
    if is_mirror {
        let copied = map.shards.iter().filter(|shard| !shard.record.is_retired).count();
        return match inputs.manage_shards() {
            None if copied != count as usize => Err(format!(
                "it mirrors {copied} shards, and would change that to {count} as the source: declare the same `shards` in both regions, and run `redoubt mirror add --dataset {}`",
                declared.name
            )),
            step => Ok(step),
        };
    }
    if map.shards.iter().any(|shard| shard.record.is_loading) {
        return Err(
            "its restore or adoption has not finished: if `redoubt shards restore` or `redoubt shards adopt` was interrupted, run it again"
                .to_owned(),
        );
    }
    inputs.check_records()?;
    match inputs.add_shards(count)? {
        None => inputs.move_slots(count),
        step => Ok(step),
    }
}

fn own_records<'a>(dataset: &str, records: &'a [Record]) -> Result<BTreeMap<u32, &'a Record>, String> {
    let mut own = BTreeMap::new();
    for record in records {
        let name = &record.instance.name;
        if name == dataset {
            return Err(SHARDS_KEY_IS_FIXED.to_owned());
        }
        if let Some((_, number)) = split_name(name).filter(|(other, _)| *other == dataset) {
            if record.instance.as_shard().is_none() {
                return Err(format!(
                    "the instance {name} still exists, and its name is reserved for a shard"
                ));
            }
            own.insert(number, record);
        }
    }
    Ok(own)
}

impl Inputs<'_> {
    /// No removal begins during a move. So a move's shards keep their cells, and each key is in only one last base.
    fn removal(&self, number: u32, stored: Option<Removal>) -> Option<Removal> {
        let is_retired = self
            .shards
            .get(&number)
            .map_or(stored == Some(Removal::Retired), |shard| shard.record.is_retired);
        let removal = match is_retired {
            true => Some(Removal::Retired),
            false => self.declared.delete.then_some(Removal::WithDataset),
        };
        removal.filter(|_| stored.is_some() || !self.is_moving)
    }

    fn check_records(&self) -> Result<(), String> {
        let refusable = |instance: &Instance| (instance.server.port, instance.server.options.version);
        for (number, record) in &self.records {
            let name = &record.instance.name;
            if record.removal.is_some() {
                continue;
            }
            if !self.shards.contains_key(number) {
                return Err(format!("the journal {name} is gone, or is not a shard"));
            }
            // A new shard would accept a declaration that the others refuse.
            if refusable(&record.instance) != refusable(&self.declared.shard(*number)) {
                return Err(format!("{name} does not have the declared port or version"));
            }
        }
        Ok(())
    }

    fn add_shards(&self, count: u32) -> NextStep {
        let unowned = self.map.unowned();
        if !unowned.is_empty() {
            let is_new =
                self.records.is_empty() && self.shards.values().all(|shard| shard.record.master.is_none());
            return match is_new {
                true => Ok(Some(Step::Create(count))),
                false => Err(format!(
                    "the slots {unowned} have no owner: see `redoubt shards assign`"
                )),
            };
        }
        let lacks_record = |number: &u32| !self.records.contains_key(number);
        Ok(self
            .manage_shards()
            .or_else(|| (1..=count).find(lacks_record).map(Step::Add)))
    }

    fn manage_shards(&self) -> Option<Step> {
        let unmanaged = Vec::from_iter(
            self.shards
                .keys()
                .copied()
                .filter(|number| !self.records.contains_key(number)),
        );
        (!unmanaged.is_empty()).then_some(Step::Manage(unmanaged))
    }

    fn move_slots(&self, count: u32) -> NextStep {
        let mut staying = self.records.range(..=count);
        if let Some((_, record)) = staying.find(|(_, record)| record.removal.is_some()) {
            return Err(format!(
                "shard {} is needed again, but its removal must finish before it is created anew",
                record.instance.name
            ));
        }
        let surplus = self
            .shards
            .range(count + 1..)
            .filter(|(_, shard)| !shard.record.is_retired);
        let mut leaving = Vec::from_iter(surplus.map(|(_, shard)| shard.journal.clone()));
        let moves = rebalance(self.map, &leaving).map_err(|error| error.to_string())?;
        let Some(next) = moves.into_iter().next() else {
            return Ok(leaving.pop().map(Step::Retire));
        };
        for journal in [&next.source, &next.target] {
            let record = self.map.record(journal);
            if record.is_none_or(|record| record.master.is_none()) {
                return Err(format!("slots can't move until a cell of {journal} serves"));
            }
        }
        Ok(Some(Step::Move(next)))
    }
}

impl Step {
    pub(crate) fn reason(&self, declared: &Instance) -> String {
        match self {
            Step::SetRemoval(_, Some(Removal::Retired)) => "the shard is retired".to_owned(),
            _ if declared.delete => "the declaration says delete = true".to_owned(),
            _ => format!("the declaration says shards = {}", declared.shards.unwrap_or(1)),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Create(_) => write!(f, "create the shards"),
            Step::Add(number) => write!(f, "add shard {number}"),
            Step::Manage(numbers) => {
                let numbers = Vec::from_iter(numbers.iter().map(u32::to_string));
                write!(f, "manage the cells of shard {}", numbers.join(", "))
            }
            Step::Move(Move {
                source,
                target,
                slots,
            }) => write!(f, "move {} slots from {source} to {target}", slots.len()),
            Step::Retire(journal) => write!(f, "retire {journal}"),
            Step::SetRemoval(name, Some(_)) => write!(f, "allow the removal of {name}"),
            Step::SetRemoval(name, None) => write!(f, "call off the removal of {name}"),
        }
    }
}

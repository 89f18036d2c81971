//! Checks the slots of a shard's dataset, the other shards, and the shard's move.

use crate::{Facts, Kind, Level, Problem};
use redoubt_client::ListedJournal;
use redoubt_shards::{SlotMap, SlotRecord, Slots};
use redoubt_types::{JournalName, RegionRole, RegionStatus, WallTime};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a source may take to end a move after it has given the slots away.
const GIVEN_AGE_MAX: Duration = Duration::from_secs(300);

/// The facts about one sharded dataset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatasetFacts {
    /// The dataset's name.
    pub name: String,
    /// Its shards.
    pub map: SlotMap,
    /// The slots that are proven to have no owner.
    pub unowned: Slots,
    /// The slots that are proven to have two owners.
    pub contested: Slots,
    /// The shards that no cell serves.
    pub down: Vec<JournalName>,
    /// The role of each shard that is paired with another region.
    pub roles: BTreeMap<JournalName, RegionRole>,
}

impl DatasetFacts {
    /// `is_snapshot` says that `map` has all records, and that they were current at one moment. During a move, any other map can show a slot
    /// with two owners or none.
    pub fn new(name: String, map: SlotMap, is_snapshot: bool, listed: &[ListedJournal]) -> Self {
        let is_served = |journal: &ListedJournal| {
            let writer = journal.leader().and_then(|copy| copy.writer.as_ref());
            writer.is_some_and(|writer| writer.serves() && writer.lease_remaining != Some(Duration::ZERO))
        };
        let shards = || {
            listed
                .iter()
                .filter(|journal| map.record(&journal.name).is_some())
        };
        let roles = shards()
            .filter_map(|it| Some((it.name.clone(), it.region_role()?)))
            .collect();
        let down = shards().filter(|journal| !is_served(journal));
        let down = down.map(|journal| journal.name.clone()).collect();
        let (unowned, contested) = match is_snapshot {
            true => (map.unowned(), map.contested()),
            false => Default::default(),
        };
        DatasetFacts {
            name,
            map,
            unowned,
            contested,
            down,
            roles,
        }
    }

    /// Returns the problems of slots with two owners or none.
    pub fn slot_problems(&self) -> Vec<Problem> {
        let name = &self.name;
        let holders = |slots: &Slots| {
            let shards = self.map.shards.iter();
            let holders = shards.filter(|shard| !(&shard.record.slots & slots).is_empty());
            Vec::from_iter(holders.map(|shard| shard.journal.as_str())).join(" or ")
        };
        let faults = [
            (
                Kind::SlotsUnowned,
                &self.unowned,
                "no owner",
                "If `redoubt shards create` was interrupted, run it again. Otherwise choose the shard that had these \
                 slots, or any shard".to_owned(),
            ),
            (
                Kind::SlotsContested,
                &self.contested,
                "two owners",
                format!("Choose one owner ({}). The other's keys in these slots will not be served", holders(&self.contested)),
            ),
        ];
        let found = faults.into_iter().filter(|(_, slots, ..)| !slots.is_empty());
        Vec::from_iter(found.map(|(kind, slots, fault, advice)| {
            Problem::new(
                kind,
                format!("The slots {slots} of dataset {name} have {fault}, so no shard serves them."),
                format!("{advice}. Then run `redoubt shards assign {name} --slots {slots} --to SHARD`."),
            )
        }))
    }
}

impl Facts<'_> {
    /// Returns the journal's dataset and record, if it is a shard.
    pub(crate) fn shard(&self) -> Option<(&DatasetFacts, &SlotRecord)> {
        self.datasets
            .iter()
            .find_map(|dataset| Some((dataset, dataset.map.record(self.journal)?)))
    }
}

/// `now` is the wall clock of the journal's writer.
pub(crate) fn problems(facts: &Facts<'_>, region: Option<&RegionStatus>, now: WallTime) -> Vec<Problem> {
    let Some((dataset, record)) = facts.shard() else {
        return Vec::new();
    };
    let (name, unowned) = (&dataset.name, &dataset.unowned);
    if region.is_some_and(|region| region.own.role != RegionRole::Source) {
        let message = format!("No shard in this region has the slots {unowned} of dataset {name}.");
        let remedy = format!("Run `redoubt mirror add --dataset {name}` at the source, and let it finish.");
        return Vec::from_iter(
            (!unowned.is_empty()).then(|| Problem::new(Kind::MirrorLags, message, remedy)),
        );
    }
    let mut problems = dataset.slot_problems();
    if *unowned == Slots::all() {
        problems
            .iter_mut()
            .for_each(|problem| problem.level = Level::Down);
    }
    if region.is_none()
        && !record.is_retired
        && dataset.roles.values().any(|role| *role == RegionRole::Source)
    {
        let message = format!("This shard has no mirror, unlike other shards of dataset {name}.");
        problems.push(Problem::new(
            Kind::MirrorLags,
            message,
            format!("Run `redoubt mirror add --dataset {name}`."),
        ));
    }
    if record.is_loading && region.is_some_and(|region| region.own.forced_at.is_some()) {
        let remedy = format!("Run `redoubt mirror promote --dataset {name} --accept-loss` again.");
        problems.push(Problem::new(
            Kind::NoSource,
            "The dataset's promotion has not finished.",
            remedy,
        ));
    }
    for other in dataset.down.iter().filter(|other| *other != facts.journal) {
        let count = dataset.map.served_by(other).len();
        if count > 0 {
            let (message, remedy) = match dataset.roles.get(other) {
                Some(RegionRole::Mirror) => (
                    format!(
                        "The other region has the source of shard {other}, with {count} slots of the dataset."
                    ),
                    format!(
                        "Run `redoubt mirror switch --dataset {name}` in the region that should stop serving."
                    ),
                ),
                _ => (
                    format!("Shard {other} is down, so {count} slots of the dataset are not served."),
                    start_cell(other),
                ),
            };
            problems.push(Problem::new(Kind::ShardDown, message, remedy));
        }
    }
    problems.extend(move_problem(dataset, facts.journal, record, now));
    problems
}

fn start_cell(shard: &JournalName) -> String {
    format!(
        "Start the redis-server, redoubt-replay and redoubt-proxy of a cell of {shard}. If they run, follow the remedy that \
         `redoubt health --journal {shard}` prints."
    )
}

fn move_problem(
    dataset: &DatasetFacts,
    own: &JournalName,
    record: &SlotRecord,
    now: WallTime,
) -> Option<Problem> {
    let (source, target, slots) = match (&record.outgoing, &record.incoming) {
        (Some(outgoing), _) => (own, &outgoing.target, &outgoing.slots),
        (_, Some(incoming)) => (&incoming.source, own, &incoming.slots),
        _ => return None,
    };
    let subject = format!("The move of the slots {slots} from {source} to {target}");
    if let Some(down) = dataset.down.iter().find(|down| [source, target].contains(down)) {
        return Some(Problem::new(
            Kind::MoveStuck,
            format!("{subject} waits for {down}."),
            start_cell(down),
        ));
    }
    let age = now.since(record.given_move()?.given?);
    // The target takes the slots, and then the source deletes its copies. A new master resumes either step.
    let late = if dataset.map.is_taken(source) {
        source
    } else {
        target
    };
    (age > GIVEN_AGE_MAX).then(|| {
        Problem::new(
            Kind::MoveStuck,
            format!("{subject} has not ended after {} minutes.", age.as_secs() / 60),
            format!(
                "Synchronize the clocks of both shards' hosts, for example with `chronyc makestep`. If the move still waits, run \
                 `redoubt failover --journal {late}`, or restart the redoubt-proxy of its only cell."
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_shards::{Change, Shard, shard_name};
    use redoubt_types::{ClusterId, Offset};

    fn name(number: u32) -> JournalName {
        shard_name("data", number).unwrap()
    }

    fn dataset(slots: [&str; 2], is_snapshot: bool) -> DatasetFacts {
        let mut map = SlotMap::default();
        for (number, slots) in (1..).zip(slots) {
            let record = SlotRecord::default().changed(Change::Create(slots.parse().unwrap()), Offset::ZERO);
            map.insert(Shard {
                journal: name(number),
                cluster: ClusterId::new([1; 16]),
                record: record.unwrap(),
                tail: Offset::ZERO,
            });
        }
        DatasetFacts::new("data".to_owned(), map, is_snapshot, &[])
    }

    fn kinds(dataset: &DatasetFacts, number: u32, now_ms: u64) -> Vec<Kind> {
        let journal = name(number);
        let mut facts = Facts::new(&journal, &[], &[]);
        facts.datasets = std::slice::from_ref(dataset);
        Vec::from_iter(
            problems(&facts, None, WallTime::from_ms(now_ms))
                .iter()
                .map(|problem| problem.kind),
        )
    }

    #[test]
    fn only_a_snapshot_proves_two_owners_or_none_and_only_to_a_shard() {
        let slots = ["0-9", "5-99"];
        assert_eq!(
            kinds(&dataset(slots, true), 1, 0),
            [Kind::SlotsUnowned, Kind::SlotsContested]
        );
        assert_eq!(kinds(&dataset(slots, false), 1, 0), []);
        assert_eq!(kinds(&dataset(slots, true), 3, 0), []);
    }

    #[test]
    fn a_move_is_stuck_only_when_a_shard_is_down_or_minutes_have_passed() {
        let (mut dataset, slots) = (dataset(["0-16383", ""], false), Slots::from_iter(0..9));
        let open = Change::Open {
            target: name(2),
            planned: slots.clone(),
            slots,
        };
        for change in [open, Change::Give(WallTime::from_ms(1))] {
            let record = &mut dataset.map.shards[0].record;
            *record = record.changed(change, Offset::ZERO).unwrap();
            assert_eq!(kinds(&dataset, 1, 60_000), []);
        }
        assert_eq!(kinds(&dataset, 1, 600_000), [Kind::MoveStuck]);
        dataset.down = vec![name(2)];
        assert_eq!(kinds(&dataset, 1, 0), [Kind::MoveStuck]);
        dataset.down = vec![name(1)];
        assert_eq!(kinds(&dataset, 2, 0), [Kind::ShardDown]);
    }
}

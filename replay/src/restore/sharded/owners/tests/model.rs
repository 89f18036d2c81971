//! Compares the choice for each slot with a model of random writes, moves and moments.
//!
//! The model has one key in each of two slots. A write takes one byte of its shard's stream. The model keeps a picture of the dataset after
//! each step, and a picture's index is its time.

use super::*;
use proptest::prelude::*;

const SHARDS: usize = 4;
const SLOTS: [u16; 2] = [0, 1];

/// The value of each slot's key.
type Keys = [Option<usize>; 2];

#[derive(Clone, Debug)]
enum Step {
    Set(usize),
    Delete(usize),
    Ping(usize),
    /// Moves a slot to a shard.
    Move(usize, usize),
}

#[derive(Clone)]
struct Picture {
    shards: Vec<Shard>,
    /// The keys that clients see.
    keys: Keys,
    /// The owner of each slot, or `None` between Give and Take.
    owners: [Option<usize>; 2],
}

struct Model {
    now: Picture,
    pictures: Vec<Picture>,
    /// The keys and copies that each shard has at each offset.
    streams: Vec<Vec<Keys>>,
}

impl Model {
    fn run(steps: &[Step]) -> Model {
        let empty = |index| Shard {
            tail: Offset::ZERO,
            ..shard(&format!("d-{}", index + 1), ["0", "1", "", ""][index])
        };
        let now = Picture {
            shards: Vec::from_iter((0..SHARDS).map(empty)),
            keys: [None; 2],
            owners: [Some(0), Some(1)],
        };
        let mut model = Model {
            pictures: vec![now.clone()],
            now,
            streams: vec![vec![[None; 2]]; SHARDS],
        };
        for (number, step) in steps.iter().enumerate() {
            match *step {
                Step::Set(slot) => model.set(slot, Some(number)),
                Step::Delete(slot) => model.set(slot, None),
                Step::Ping(shard) => model.append(shard, model.held(shard)),
                Step::Move(slot, target) => model.move_slot(slot, target),
            }
        }
        model
    }

    fn held(&self, shard: usize) -> Keys {
        *self.streams[shard].last().unwrap()
    }

    fn append(&mut self, shard: usize, keys: Keys) {
        self.streams[shard].push(keys);
        self.now.shards[shard].tail = self.now.shards[shard].tail.advance(1);
        self.pictures.push(self.now.clone());
    }

    /// Writes nothing if the shard has this value already.
    fn store(&mut self, shard: usize, slot: usize, value: Option<usize>) {
        let mut keys = self.held(shard);
        if std::mem::replace(&mut keys[slot], value) != value {
            self.append(shard, keys);
        }
    }

    fn set(&mut self, slot: usize, value: Option<usize>) {
        self.now.keys[slot] = value;
        self.store(self.now.owners[slot].unwrap(), slot, value);
    }

    fn commit(&mut self, shard: usize, step: Change) {
        let at = self.now.shards[shard].tail.get();
        change(&mut self.now.shards[shard], step, at);
        self.pictures.push(self.now.clone());
    }

    fn move_slot(&mut self, slot: usize, target: usize) {
        let (source, slots) = (self.now.owners[slot].unwrap(), Slots::from_iter([SLOTS[slot]]));
        if source == target {
            return;
        }
        let open = Change::Open {
            target: self.now.shards[target].journal.clone(),
            slots: slots.clone(),
            planned: slots.clone(),
        };
        self.commit(source, open);
        let incoming = Incoming {
            id: self.now.shards[source].record.revision,
            source: self.now.shards[source].journal.clone(),
            slots,
        };
        self.commit(target, Change::Accept(incoming));
        self.store(target, slot, self.now.keys[slot]);
        self.now.owners[slot] = None;
        self.commit(source, Change::Give(WallTime::default()));
        self.now.owners[slot] = Some(target);
        self.commit(
            target,
            Change::Take(self.now.shards[source].record.generation + 1),
        );
        self.store(source, slot, None);
        self.commit(source, Change::Close);
    }
}

/// How a restore sees one shard. Each number is reduced to its valid range.
#[derive(Clone, Debug)]
struct View {
    /// How far the shard's clock is behind.
    skew: usize,
    /// How long before the model's end the shard's archive ends.
    lag: usize,
    /// How many transfers the record has forgotten.
    forgotten: usize,
    /// Whether the nodes have removed the shard, if it has no slots at the end.
    is_removed: bool,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        2 => (0..2usize).prop_map(Step::Set),
        2 => (0..2usize).prop_map(Step::Delete),
        1 => (0..SHARDS).prop_map(Step::Ping),
        4 => (0..2usize, 0..SHARDS).prop_map(|(slot, target)| Step::Move(slot, target)),
    ];
    prop::collection::vec(step, 0..16)
}

fn views() -> impl Strategy<Value = [View; SHARDS]> {
    let mostly_zero = |end: usize| prop_oneof![5 => Just(0), 1 => 0..end];
    let view = (mostly_zero(20), mostly_zero(60), mostly_zero(4), any::<bool>());
    prop::array::uniform(view.prop_map(|(skew, lag, forgotten, is_removed)| View {
        skew,
        lag,
        forgotten,
        is_removed,
    }))
}

/// Checks the choices at `time`, or else at the tails.
fn check(model: &Model, views: &[View], origin: Origin, time: Option<usize>) {
    let end = model.pictures.len() - 1;
    let (mut histories, mut indexes, mut times) = (Vec::new(), Vec::new(), Vec::new());
    for (index, view) in views.iter().enumerate() {
        let last = end.saturating_sub(if origin == Origin::Archive { view.lag } else { 0 });
        let read_at = time.map_or(last, |time| time.saturating_sub(view.skew).min(last));
        let mut shard = model.pictures[last].shards[index].clone();
        let record = &mut shard.record;
        for transfer in record
            .transfers
            .drain(..view.forgotten.min(record.transfers.len()))
        {
            record.transfers_from = transfer.offset;
        }
        if origin == Origin::Archive || !view.is_removed || !record.slots.is_empty() {
            let cut = model.pictures[read_at].shards[index].tail;
            histories.push(History {
                continues: cut < shard.tail,
                cut: Some(cut),
                shard,
            });
            indexes.push(index);
            times.push(read_at);
        }
    }
    let (earliest, latest) = (*times.iter().min().unwrap(), *times.iter().max().unwrap());
    let has_lag = origin == Origin::Archive && views.iter().any(|view| view.lag > 0);
    let has_forgotten = views.iter().any(|view| view.forgotten > 0);
    let is_intact = earliest == latest && !has_lag && !has_forgotten;
    // The ends of such archives may show only an earlier owner. The caller then judges the lag.
    let earliest = if has_lag && has_forgotten && time.is_none() {
        0
    } else {
        earliest
    };
    let moment = time.map_or(Moment::Tail, |_| Moment::Time(WallTime::default()));
    let periods = periods_by_generation(&histories);
    for (slot, number) in SLOTS.into_iter().enumerate() {
        let case = format_args!("slot {slot} from {origin:?} at {time:?}");
        match choose_for_slot(number, &periods, &histories, origin, moment) {
            Ok((_, shard, at)) => {
                // Without skew and lag, the range holds only the picture of the moment.
                let value = model.streams[indexes[shard]][at.get() as usize][slot];
                let is_right = |picture: &Picture| picture.keys[slot] == value;
                assert!(
                    model.pictures[earliest..=latest].iter().any(is_right),
                    "{case}: {value:?}"
                );
            }
            Err(fault) => {
                // The owner is certain if it has written before and after the moment, while it owned the slot.
                let is_certain = indexes.iter().any(|&index| {
                    let owns = |picture: &&Picture| picture.owners[slot] == Some(index);
                    let tail = |picture: &Picture| picture.shards[index].tail;
                    let (before, after) = model.pictures.split_at(latest);
                    let cut = tail(&after[0]);
                    before
                        .iter()
                        .rev()
                        .take_while(owns)
                        .any(|picture| tail(picture) < cut)
                        && after.iter().take_while(owns).any(|picture| tail(picture) > cut)
                });
                let is_known = is_certain || origin == Origin::Archive || time.is_none();
                assert!(!(is_known && is_intact), "{case}: {fault:?}");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn s16_a_slot_has_the_keys_of_the_moment_or_is_refused(steps in steps(), views in views()) {
        let model = Model::run(&steps);
        for origin in [Origin::Nodes, Origin::Archive] {
            for time in (0..model.pictures.len()).map(Some).chain([None]) {
                check(&model, &views, origin, time);
            }
        }
    }
}

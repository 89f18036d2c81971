//! Applies the real rules to slot records, and remembers the results.
//!
//! A state holds only a small summary of a record. The summary's id also leads to all earlier revisions, which a stale map may show.

use redoubt_shards::{
    CellAddress, Change, DropCause, Incoming, Master, Outcome, Shard, SlotMap, SlotRecord, Slots, shard_name,
};
use redoubt_types::{ClusterId, Epoch, JournalName, Offset, WallTime};
use std::collections::BTreeMap;

/// A move, as one of its two shards sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Move {
    pub(super) id: u8,
    /// The other shard.
    pub(super) peer: u8,
}

/// A short form of a [`Change`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Request {
    Create { owns: bool },
    Open { target: u8 },
    Begin { epoch: u8 },
    Accept(Move),
    Give,
    Drop,
    Take { generation: u8 },
    Abandon,
    Close,
}

/// The summary of one revision of a slot record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Record {
    id: u32,
    /// The epoch of the last `Begin`.
    pub(super) epoch: u8,
    pub(super) owns: bool,
    pub(super) open: Option<Move>,
    pub(super) is_given: bool,
    pub(super) incoming: Option<Move>,
    pub(super) is_moving: bool,
}

/// The conclusions of a shard from a map with its own record and one other record.
#[derive(Clone, Copy)]
pub(super) struct Conclusions {
    pub(super) outcome: Option<Outcome>,
    pub(super) is_taken: bool,
    pub(super) may_serve: bool,
}

/// All records that the search has seen.
#[derive(Default)]
pub(super) struct Records {
    /// Each record with its previous revision, by id.
    all: Vec<(Shard, Option<Record>)>,
    changes: BTreeMap<(u32, Request), Option<Record>>,
    conclusions: BTreeMap<(u32, u32), Conclusions>,
}

fn name(shard: u8) -> JournalName {
    shard_name("data", u32::from(shard) + 1).unwrap_or_else(|error| unreachable!("{error}"))
}

impl Request {
    fn to_change(self, cluster: ClusterId) -> Option<Change> {
        let slots = Slots::from_iter([0]);
        Some(match self {
            Request::Create { owns } => Change::Create(if owns { slots } else { Slots::default() }),
            Request::Open { target } => Change::Open {
                target: name(target),
                planned: slots.clone(),
                slots,
            },
            Request::Begin { epoch } => Change::Begin(Master {
                epoch: Epoch::new(epoch.into())?,
                cluster,
                cell: CellAddress::default(),
                link_address: String::new(),
                secret: String::new(),
            }),
            Request::Accept(Move { id, peer }) => Change::Accept(Incoming {
                id: id.into(),
                source: name(peer),
                slots,
            }),
            Request::Give => Change::Give(WallTime::from_ms(1)),
            Request::Drop => Change::Drop(DropCause::Interrupted, String::new()),
            Request::Take { generation } => Change::Take(generation.into()),
            Request::Abandon => Change::Abandon,
            Request::Close => Change::Close,
        })
    }
}

impl Records {
    /// Returns the record of a new shard, whose first master has begun.
    pub(super) fn create(&mut self, shard: u8, owns: bool) -> Record {
        let blank = Shard {
            journal: name(shard),
            cluster: ClusterId::new([1; 16]),
            record: SlotRecord::default(),
            tail: Offset::default(),
        };
        let blank = self.add(blank, None);
        self.changed(blank, Request::Create { owns })
            .and_then(|created| self.changed(created, Request::Begin { epoch: 1 }))
            .unwrap_or_else(|| unreachable!("a new journal refuses to become a shard"))
    }

    /// Returns the next revision, or `None` if the record refuses the change.
    pub(super) fn changed(&mut self, before: Record, request: Request) -> Option<Record> {
        if let Some(known) = self.changes.get(&(before.id, request)) {
            return *known;
        }
        let shard = self.all[before.id as usize].0.clone();
        let next = shard
            .record
            .changed(request.to_change(shard.cluster)?, shard.tail)
            .ok();
        let next = next.map(|record| self.add(Shard { record, ..shard }, Some(before)));
        self.changes.insert((before.id, request), next);
        next
    }

    /// Returns the record and all its earlier revisions.
    pub(super) fn history(&self, last: Record) -> Vec<Record> {
        std::iter::successors(Some(last), |record| self.all[record.id as usize].1).collect()
    }

    pub(super) fn conclude(&mut self, own: Record, other: Record) -> Conclusions {
        *self.conclusions.entry((own.id, other.id)).or_insert_with(|| {
            let (own, mut map) = (&self.all[own.id as usize].0, SlotMap::default());
            map.insert(own.clone());
            map.insert(self.all[other.id as usize].0.clone());
            Conclusions {
                outcome: own
                    .record
                    .incoming
                    .as_ref()
                    .map(|incoming| map.outcome(&own.journal, incoming)),
                is_taken: map.is_taken(&own.journal),
                may_serve: map.served_by(&own.journal).contains(0) && map.superseded(&own.journal).is_empty(),
            }
        })
    }

    fn add(&mut self, shard: Shard, before: Option<Record>) -> Record {
        let record = &shard.record;
        let move_of = |id: u64, peer: &JournalName| {
            let peer = (0..u8::MAX).find(|shard| name(*shard) == *peer)?;
            Some(Move { id: id as u8, peer })
        };
        let summary = Record {
            id: self.all.len() as u32,
            epoch: record
                .master
                .as_ref()
                .map_or(0, |master| master.epoch.get() as u8),
            owns: record.slots.contains(0),
            open: record.open_move().and_then(|open| move_of(open.id, &open.target)),
            is_given: record.given_move().is_some(),
            incoming: record
                .incoming
                .as_ref()
                .and_then(|incoming| move_of(incoming.id, &incoming.source)),
            is_moving: record.is_moving(),
        };
        self.all.push((shard, before));
        summary
    }
}

//! Compares the slots of a shard's mirror with a reading of its source. This module is pure.
//!
//! A mirror knows no moves. It gains slots at the offset of the source's Take. At the offset of a Give it stops, because the deletion of the
//! keys comes next. It continues once another shard's mirror has those slots in a later generation (R9).
//!
//! No move begins until both its shards' mirrors have their slots, so a mirror usually lacks at most one transfer. Any other mirror owns no
//! slot until it has reached the source's last transfer.

use redoubt_env::planted;
use redoubt_shards::{SlotRecord, Slots};
use redoubt_types::Offset;
use std::sync::Arc;

/// Returns the record without its moves and cells.
pub(crate) fn mirrored_part(record: &SlotRecord) -> SlotRecord {
    let mut part = record.clone();
    (
        part.outgoing,
        part.incoming,
        part.dropped,
        part.master,
        part.standbys,
    ) = Default::default();
    part
}

pub(super) struct Comparison<'a> {
    /// The mirror's record. Its generation is 0 while its slots are unknown.
    pub(super) own: &'a SlotRecord,
    /// The source's revision of that record.
    pub(super) copied: u64,
    pub(super) tail: Offset,
    pub(super) source: &'a SlotRecord,
    pub(super) source_tail: Offset,
}

pub(super) enum Step {
    Commit(Box<SlotRecord>),
    /// These slots need their next owner first.
    AwaitOwner(Slots),
}

impl Comparison<'_> {
    fn has_same_slots(&self) -> bool {
        (&self.own.slots, self.own.generation) == (&self.source.slots, self.source.generation)
    }

    /// Returns the offset at which the mirror gets the source's slots, or `None` if its own slots may not hold until then.
    fn transfer_at(&self) -> Option<Offset> {
        let last = self.source.transfers.last();
        let before = last.map(|last| (&self.source.slots ^ &last.slots, last.generation_before));
        let is_next = before.is_some_and(|(slots, generation)| {
            (&slots, generation) == (&self.own.slots, self.own.generation)
        });
        (is_next || self.own.generation == 0)
            .then(|| last.map_or(self.source.transfers_from, |last| last.offset))
    }

    /// Returns the offset up to which the mirror may copy the stream. The source may lose slots right after the reading's tail.
    pub(super) fn stream_limit(&self) -> Offset {
        match self.has_same_slots() {
            true => self.source_tail,
            false => self.transfer_at().unwrap_or(Offset::ZERO),
        }
    }

    /// `others` has the records of this region's other shards.
    pub(super) fn next_step(&self, others: &[Arc<SlotRecord>]) -> Option<Step> {
        if self.source.revision <= self.copied || self.source_tail < self.tail {
            return None;
        }
        let later = others
            .iter()
            .filter(|other| other.generation > self.own.generation);
        let unowned = later.fold(&self.own.slots - &self.source.slots, |rest, other| {
            &rest - &other.slots
        });
        let copy = || Step::Commit(self.source.clone().into());
        match self.transfer_at() {
            _ if self.has_same_slots() => Some(copy()),
            None => Some(Step::Commit(Box::default())),
            Some(at) if self.tail < at => None,
            Some(_) if unowned.is_empty() || planted::on("r09_mirror_gives_at_once") => Some(copy()),
            Some(_) => Some(Step::AwaitOwner(unowned)),
        }
    }
}

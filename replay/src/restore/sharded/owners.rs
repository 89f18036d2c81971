//! Chooses the shard and offset from which a restore reads each slot (S16). This module is pure.
//!
//! Each shard has a *cut*: its offset at the moment. Its transfers divide its stream into *periods* with fixed slots.
//!
//! ```text
//! source, generation 1:  ── owns ──────────── Give ── deletes its copies ──▶
//! target, generation 2:  ── receives copies ─────────── Take ── owns ──────▶
//! ```
//!
//! A slot comes from the period with the highest generation that has begun by its shard's cut. If that period has ended too, the shard is
//! read at the period's end, where it still has all keys.
//!
//! A transfer has no time of its own. If its offset equals the cut, it may lie on either side of the moment. For example, a slot moves
//! from A to B after the moment, is emptied there, and moves on to C. If C writes nothing meanwhile, its Take is at its cut. So such a
//! period counts only if it directly follows a period that counts, and that has ended by its own cut. The slot then has the same keys in both.

use crate::source::Moment;
use redoubt_env::planted;
use redoubt_shards::{SLOT_COUNT, Shard, Slots};
use redoubt_types::{JournalName, Offset};
use std::collections::BTreeMap;

/// Where the shards are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The nodes have current records, and nothing of removed shards.
    Nodes,
    /// An archive keeps removed shards, and each shard's archive ends at another time.
    Archive,
}

/// Slots that are read from one shard at one offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The shard's index in the caller's list.
    pub shard: usize,
    /// The offset.
    pub at: Offset,
    /// The slots.
    pub slots: Slots,
    /// Whether the shard gave the slots away at `at`, before the moment.
    pub is_given: bool,
}

/// Why slots have no single known owner.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OwnerError {
    /// No shard is known to own them.
    #[error("the slots {0:.200} have no owner among the shards at the restore point")]
    NoOwner(Slots),
    /// Two shards own them in the same generation.
    #[error("the slots {0:.200} have two owners among the shards at the restore point")]
    TwoOwners(Slots),
    /// They may belong to a shard whose stream or transfers begin later.
    #[error("the owner of the slots {0:.200} is unknown: journal {1} keeps no history of that moment")]
    TooOld(Slots, JournalName),
    /// Two archives of this name don't belong to one history.
    #[error(
        "the archives of journal {0} are from before and after it was recovered or its dataset was created again: a restore can't mix them"
    )]
    TwoHistories(JournalName),
}

/// A shard's record and its place at the moment.
pub(super) struct History {
    pub(super) shard: Shard,
    /// `None` if the stream is not kept back to the moment.
    pub(super) cut: Option<Offset>,
    /// Whether the stream has bytes after the cut.
    pub(super) continues: bool,
}

/// A range of offsets, with both ends, at which a shard has all keys of `slots`.
struct Period<'a> {
    index: usize,
    history: &'a History,
    start: Offset,
    end: Offset,
    generation: u64,
    slots: Slots,
    /// The slots that the shard is known to have had in its previous period too.
    kept: Slots,
}

impl Period<'_> {
    /// Returns the shard's cut, unless that is unknown or before this period.
    fn cut_if_begun(&self) -> Option<Offset> {
        self.history.known_cut().filter(|cut| self.start <= *cut)
    }

    /// Whether `slot` had no owner between `earlier` and this period. Each such owner would have raised the generation.
    fn follows(&self, earlier: &Period<'_>, slot: u16) -> bool {
        self.generation == earlier.generation + 1 || (self.index == earlier.index && self.kept.contains(slot))
    }
}

impl History {
    fn known_cut(&self) -> Option<Offset> {
        self.cut.filter(|cut| *cut >= self.shard.record.transfers_from)
    }

    /// Returns the periods, oldest first.
    fn periods(&self, index: usize) -> Vec<Period<'_>> {
        let record = &self.shard.record;
        let period = |start, end, generation, slots, kept| Period {
            index,
            history: self,
            start,
            end,
            generation,
            slots,
            kept,
        };
        let (mut end, mut generation, mut slots) =
            (Offset::new(u64::MAX), record.generation, record.slots.clone());
        let mut periods = Vec::new();
        for transfer in record.transfers.iter().rev() {
            let before = &slots ^ &transfer.slots;
            let kept = &slots & &before;
            periods.push(period(transfer.offset, end, generation, slots, kept));
            (end, generation, slots) = (transfer.offset, transfer.generation_before, before);
        }
        periods.push(period(
            record.transfers_from,
            end,
            generation,
            slots,
            Slots::default(),
        ));
        periods.reverse();
        periods
    }
}

/// Why one slot can't be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    NoOwner,
    TwoOwners,
}

/// Returns the parts. Those that were given away come last.
pub(super) fn choose(histories: &[History], origin: Origin, moment: Moment) -> Result<Vec<Part>, OwnerError> {
    let periods = periods_by_generation(histories);
    check_one_history(&periods)?;
    let mut choices = BTreeMap::<_, Vec<u16>>::new();
    for slot in 0..SLOT_COUNT {
        let choice = choose_for_slot(slot, &periods, histories, origin, moment);
        choices.entry(choice).or_default().push(slot);
    }
    let unknown = histories.iter().find(|history| history.known_cut().is_none());
    let parts = choices.into_iter().map(|(choice, slots)| {
        let slots = Slots::from_iter(slots);
        match (choice, unknown) {
            (Ok((is_given, shard, at)), _) => Ok(Part {
                shard,
                at,
                slots,
                is_given,
            }),
            (Err(Fault::TwoOwners), _) => Err(OwnerError::TwoOwners(slots)),
            (Err(Fault::NoOwner), Some(unknown)) => {
                Err(OwnerError::TooOld(slots, unknown.shard.journal.clone()))
            }
            (Err(Fault::NoOwner), None) => Err(OwnerError::NoOwner(slots)),
        }
    });
    parts.collect()
}

fn periods_by_generation(histories: &[History]) -> Vec<Period<'_>> {
    let mut periods = Vec::from_iter(
        histories
            .iter()
            .enumerate()
            .flat_map(|(index, history)| history.periods(index)),
    );
    periods.sort_by_key(|period| period.generation);
    periods
}

/// Refuses archives whose generations can't be compared. A shard that only reuses a number begins without slots, and never has a slot in
/// the same generation as the removed shard.
fn check_one_history(periods: &[Period<'_>]) -> Result<(), OwnerError> {
    let may_be_first = |period: &Period<'_>| {
        period.generation == 1 || period.history.shard.record.transfers_from > Offset::ZERO
    };
    let owning = || periods.iter().filter(|period| !period.slots.is_empty());
    for a in owning() {
        let journal = &a.history.shard.journal;
        let mut same_name = owning().filter(|b| b.index > a.index && b.history.shard.journal == *journal);
        let overlaps = |b: &Period<'_>| a.generation == b.generation && !(&a.slots & &b.slots).is_empty();
        if same_name.any(|b| overlaps(b) || (may_be_first(a) && may_be_first(b))) {
            return Err(OwnerError::TwoHistories(journal.clone()));
        }
    }
    Ok(())
}

/// Returns the fields `is_given`, `shard` and `at` of the slot's part.
fn choose_for_slot(
    slot: u16,
    periods: &[Period<'_>],
    histories: &[History],
    origin: Origin,
    moment: Moment,
) -> Result<(bool, usize, Offset), Fault> {
    let owners = Vec::from_iter(periods.iter().filter(|period| period.slots.contains(slot)));
    let (position, cut) = owner_at_cut(slot, &owners, moment).ok_or(Fault::NoOwner)?;
    let (owner, next) = (owners[position], owners.get(position + 1).copied());
    let is_rival = |other: &&Period<'_>| {
        other.generation == owner.generation && other.index != owner.index && other.cut_if_begun().is_some()
    };
    if owners.iter().any(is_rival) {
        return Err(Fault::TwoOwners);
    } else if !is_last_owner(slot, (owner, cut), next, histories, origin, moment) {
        return Err(Fault::NoOwner);
    }
    let at = if planted::on("s16_source_is_read_after_its_give") {
        cut
    } else {
        cut.min(owner.end)
    };
    Ok((at < cut, owner.index, at))
}

/// Returns the position of the period to read, and its shard's cut. `owners` holds the slot's periods, oldest first.
fn owner_at_cut(slot: u16, owners: &[&Period<'_>], moment: Moment) -> Option<(usize, Offset)> {
    let (mut position, mut cut) = owners.iter().enumerate().rev().find_map(|(position, period)| {
        let cut = period.cut_if_begun()?;
        // In generation 1, a shard has only the slots with which it was created.
        let is_certain = period.start < cut || period.generation == 1 || moment == Moment::Tail;
        is_certain.then_some((position, cut))
    })?;
    while let [owner, next, ..] = &owners[position..]
        && owner.end <= cut
        && next.follows(owner, slot)
        && let Some(next_cut) = next.cut_if_begun()
    {
        (position, cut) = (position + 1, next_cut);
    }
    Some((position, cut))
}

/// Whether no later owner has changed the slot by the moment. Such an owner could be a removed shard, a shard that has forgotten its
/// transfers, or a shard whose cut is unknown. An archive may end before the moment, and the caller judges that lag.
fn is_last_owner(
    slot: u16,
    (owner, cut): (&Period<'_>, Offset),
    next: Option<&Period<'_>>,
    histories: &[History],
    origin: Origin,
    moment: Moment,
) -> bool {
    let is_receiving = |history: &History| {
        let incoming = history.shard.record.incoming.as_ref();
        incoming.is_some_and(|incoming| {
            incoming.source == owner.history.shard.journal && incoming.slots.contains(slot)
        })
    };
    let may_have_forgotten = |history: &History| {
        let record = &history.shard.record;
        let oldest = record
            .transfers
            .first()
            .map_or(record.generation, |first| first.generation_before);
        record.transfers_from > Offset::ZERO && oldest > owner.generation
    };
    let is_archived =
        || origin == Origin::Archive && (moment == Moment::Tail || !histories.iter().any(may_have_forgotten));
    match next {
        _ if cut < owner.end && (owner.history.continues || next.is_none()) => true,
        _ if histories.iter().any(|history| history.known_cut().is_none()) => false,
        _ if is_archived() => true,
        // At the tails, no owner can be a removed shard.
        Some(_) if moment == Moment::Tail => true,
        Some(next) => next.cut_if_begun().is_none() && (cut < owner.end || next.follows(owner, slot)),
        None => histories.iter().any(is_receiving),
    }
}

#[cfg(test)]
mod tests;

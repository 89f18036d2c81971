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
#[non_exhaustive]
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
#[non_exhaustive]
pub enum OwnerError {
    /// No shard is known to own them.
    #[error("the slots {0:.200} have no owner at that moment")]
    NoOwner(Slots),
    /// Two shards own them in the same generation.
    #[error("the slots {0:.200} have two owners at that moment")]
    TwoOwners(Slots),
    /// They may belong to a shard whose stream or transfers begin later.
    #[error("the owner of the slots {0:.200} is unknown: journal {1} keeps no history of that moment")]
    TooOld(Slots, JournalName),
    /// Two archives of this name don't belong to one history.
    #[error(
        "journal {0} has the archives of two histories, because it was recovered or its dataset was created again"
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
}

impl History {
    fn known_cut(&self) -> Option<Offset> {
        self.cut.filter(|cut| *cut >= self.shard.record.transfers_from)
    }

    /// Returns the periods, newest first.
    fn periods(&self, index: usize) -> Vec<Period<'_>> {
        let record = &self.shard.record;
        let period = |start, end, generation, slots| Period {
            index,
            history: self,
            start,
            end,
            generation,
            slots,
        };
        let (mut end, mut generation, mut slots) =
            (Offset::new(u64::MAX), record.generation, record.slots.clone());
        let mut periods = Vec::new();
        for transfer in record.transfers.iter().rev() {
            let before = &slots ^ &transfer.slots;
            periods.push(period(transfer.offset, end, generation, slots));
            (end, generation, slots) = (transfer.offset, transfer.generation_before, before);
        }
        periods.push(period(record.transfers_from, end, generation, slots));
        periods
    }
}

/// Why one slot can't be read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    NoOwner,
    TwoOwners,
}

/// Returns the parts. Those that were given away come last.
pub(super) fn choose(histories: &[History], origin: Origin) -> Result<Vec<Part>, OwnerError> {
    let mut periods = Vec::from_iter(
        histories
            .iter()
            .enumerate()
            .flat_map(|(index, history)| history.periods(index)),
    );
    periods.sort_by_key(|period| (period.generation, period.end));
    check_one_history(&periods)?;
    let mut choices = BTreeMap::<_, Vec<u16>>::new();
    for slot in 0..SLOT_COUNT {
        let owners = Vec::from_iter(periods.iter().filter(|period| period.slots.contains(slot)));
        let choice = owner_at_cut(&owners).and_then(|(owner, cut)| {
            let at = if planted::on("s16_source_is_read_after_its_give") {
                cut
            } else {
                cut.min(owner.end)
            };
            let is_proven = is_last_owner(slot, (owner, cut), &owners, histories, origin);
            is_proven
                .then_some((at < cut, owner.index, at))
                .ok_or(Fault::NoOwner)
        });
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

/// Returns the period to read, and its shard's cut. `owners` holds one slot's periods, oldest first.
fn owner_at_cut<'a>(owners: &[&'a Period<'a>]) -> Result<(&'a Period<'a>, Offset), Fault> {
    let with_cut = owners
        .iter()
        .filter_map(|period| Some((*period, period.history.known_cut()?)));
    let begun = Vec::from_iter(with_cut.filter(|(period, cut)| period.start <= *cut));
    // A Take exactly at the cut may have come after the moment, if the slot was empty by then and nothing was copied. So an earlier owner
    // comes first if it still owned the slot when it wrote its next byte.
    let last_certain = begun
        .iter()
        .rposition(|(period, cut)| period.start < *cut)
        .unwrap_or(0);
    let still_owns = begun[last_certain..]
        .iter()
        .find(|(period, cut)| *cut < period.end && period.history.continues);
    let (owner, cut) = *still_owns.or(begun.last()).ok_or(Fault::NoOwner)?;
    match begun
        .iter()
        .any(|(other, _)| other.generation == owner.generation && other.index != owner.index)
    {
        true => Err(Fault::TwoOwners),
        false => Ok((owner, cut)),
    }
}

/// Whether the slot had no later owner by the moment. Such an owner could be a removed shard, or a shard whose cut is unknown.
fn is_last_owner(
    slot: u16,
    (owner, cut): (&Period<'_>, Offset),
    owners: &[&Period<'_>],
    histories: &[History],
    origin: Origin,
) -> bool {
    let next = owners.iter().find(|later| later.generation > owner.generation);
    if cut < owner.end && (owner.history.continues || next.is_none()) {
        return true;
    }
    let is_receiving = |history: &History| {
        let incoming = history.shard.record.incoming.as_ref();
        incoming.is_some_and(|incoming| {
            incoming.source == owner.history.shard.journal && incoming.slots.contains(slot)
        })
    };
    match next {
        _ if histories.iter().any(|history| history.known_cut().is_none()) => false,
        _ if origin == Origin::Archive || cut < owner.end => true,
        // Each owner in between would have raised the generation. At the tails, no owner can be a removed shard.
        Some(next) => {
            next.generation == owner.generation + 1 || histories.iter().all(|history| !history.continues)
        }
        None => histories.iter().any(is_receiving),
    }
}

#[cfg(test)]
mod tests;

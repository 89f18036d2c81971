//! Admits the changes of a slot record.
//!
//! ```text
//! source:  Open ──────────┬─▶ Give ─────────────▶ Close
//!                         └─▶ Drop
//! target:     Accept ─────────────┬─▶ Take
//!                                 └─▶ Abandon
//! ```
//!
//! `Give` is the commit point. The journal admits a change only at the revision that its author saw, and a writer's change only from the
//! current epoch. So a late or repeated change has no effect. These rules are part of the log's format: every release must decide alike.

use crate::{CellAddress, DropCause, Dropped, Incoming, Master, Outgoing, SlotRecord, Slots, Transfer};
use redoubt_types::{JournalName, Offset, WallTime};

/// How many ranges the transfers of a record hold. The record is part of every checkpoint, so it must stay small.
const TRANSFER_RANGES_MAX: usize = 1024;

/// A change of a slot record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Change {
    /// An administrator makes a new journal a shard with these slots.
    Create(Slots),
    /// An administrator asks the shard's master for a move. The fields are those of [`Outgoing`].
    Open {
        /// The shard that gets the slots.
        target: JournalName,
        /// The slots that move now.
        slots: Slots,
        /// The slots that must fit the target's memory.
        planned: Slots,
    },
    /// An administrator repairs slots with two owners or none. The generation must be [`crate::SlotMap::next_generation`].
    Assign(Slots, u64),
    /// An administrator is about to delete the shard.
    Retire,
    /// A cell is about to serve. This drops an open move.
    Begin(Master),
    /// The master lists its standbys.
    Standbys(Vec<CellAddress>),
    /// The master gives up slots that a later owner has. Only a recovery or a repair leads here.
    Disown(Slots),
    /// The source gives the slots away. It froze them at this time.
    Give(WallTime),
    /// The source has deleted its copies.
    Close,
    /// The target begins to store copies. Only the source's record can end the move from now on (S11).
    Accept(Incoming),
    /// The target becomes the owner, in at least this generation.
    Take(u64),
    /// The target has deleted the copies of a dropped move.
    Abandon,
    /// The source or an administrator ends an open move.
    Drop(DropCause, String),
    /// Like `Create`, for a shard that gets its keys from a restore or an adoption.
    CreateLoading(Slots),
    /// A restore has loaded all shards. An adoption ends with `Begin` instead.
    Loaded,
}

fn require(condition: bool, refusal: &'static str) -> Result<(), &'static str> {
    condition.then_some(()).ok_or(refusal)
}

impl Change {
    /// Whether the author may make this change. An author that is not the writer is an administrator.
    pub fn is_allowed(&self, is_writer: bool) -> bool {
        match self {
            Change::Create(_) | Change::Open { .. } | Change::Assign(..) | Change::Retire => !is_writer,
            Change::CreateLoading(_) | Change::Loaded => !is_writer,
            Change::Drop(..) => true,
            _ => is_writer,
        }
    }
}

impl SlotRecord {
    /// Returns the record after `change`. `tail` is the journal's tail.
    ///
    /// # Errors
    /// When the record does not allow the change.
    pub fn changed(&self, change: Change, tail: Offset) -> Result<SlotRecord, &'static str> {
        self.check(&change)?;
        let mut next = self.clone();
        next.revision += 1;
        next.apply(change);
        if self.revision > 0 && (next.slots != self.slots || next.generation != self.generation) {
            next.add_transfer(Transfer {
                offset: tail,
                slots: &next.slots ^ &self.slots,
                generation_before: self.generation,
            });
        }
        if cfg!(debug_assertions) {
            self.assert_invariants(&next);
        }
        Ok(next)
    }

    /// Checks the step to `next`. A release build does not, because a panic would stop every node, and again after each restart.
    fn assert_invariants(&self, next: &SlotRecord) {
        assert!(
            next.generation >= self.generation,
            "the generation goes back: {self:?} became {next:?}"
        );
        // A checkpoint may supply any record.
        assert!(
            next.is_consistent() || !self.is_consistent(),
            "the moves contradict the slots: {self:?} became {next:?}"
        );
        if let Some(given) = self.given_move().filter(|_| next.given_move().is_none()) {
            assert!(
                next.dropped == self.dropped,
                "the given move {given:?} is dropped"
            );
        }
    }

    /// Whether the shard takes part in at most one move, and owns that move's slots only as its source and before `Give`.
    fn is_consistent(&self) -> bool {
        let lacks = |slots: &Slots| (slots & &self.slots).is_empty();
        match (&self.outgoing, &self.incoming) {
            (None, None) => !self.is_retired || self.slots.is_empty(),
            _ if self.is_retired => false,
            (Some(open), None) if open.given.is_none() => self.slots.covers(&open.slots),
            (Some(Outgoing { slots, .. }), None) | (None, Some(Incoming { slots, .. })) => lacks(slots),
            (Some(_), Some(_)) => false,
        }
    }

    fn check(&self, change: &Change) -> Result<(), &'static str> {
        let is_idle = require(!self.is_moving(), "the shard is still moving other slots");
        let is_active = require(!self.is_retired, "the shard is being removed");
        match change {
            Change::Create(_) | Change::CreateLoading(_) => {
                require(self.revision == 0, "the journal is a shard already")
            }
            _ if self.revision == 0 => Err("the journal is not a shard"),
            Change::Open { slots, .. } => is_idle.and(require(
                !slots.is_empty() && self.slots.covers(slots),
                "the slots can't move: the source shard does not own them all",
            )),
            Change::Accept(incoming) => is_idle.and(is_active).and(require(
                (&incoming.slots & &self.slots).is_empty(),
                "the slots can't move: the target shard owns some of them already",
            )),
            // A given move's generation follows from the shard's generation. So that generation may rise only if the move ends.
            Change::Assign(slots, _) if self.given_move().is_some_and(|given| slots.covers(&given.slots)) => {
                Ok(())
            }
            Change::Assign(..) => is_idle.and(is_active),
            Change::Retire => is_idle.and(require(self.slots.is_empty(), "the shard still owns slots")),
            Change::Give(_) | Change::Drop(..) => require(
                self.open_move().is_some(),
                "no slot move is left to commit or cancel",
            ),
            Change::Close => require(
                self.given_move().is_some(),
                "can't finish a slot move: this shard has not handed any slots to another shard",
            ),
            Change::Take(_) | Change::Abandon => require(
                self.incoming.is_some(),
                "there is no move of slots to this shard to finish or cancel",
            ),
            Change::Begin(_) | Change::Standbys(_) | Change::Disown(_) | Change::Loaded => Ok(()),
        }
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Create(slots) => self.gain(&slots, 1),
            Change::CreateLoading(slots) => {
                self.gain(&slots, 1);
                self.is_loading = true;
            }
            Change::Loaded => self.is_loading = false,
            Change::Open {
                target,
                slots,
                planned,
            } => {
                self.outgoing = Some(Outgoing {
                    id: self.revision,
                    target,
                    slots,
                    planned,
                    given: None,
                });
            }
            Change::Assign(slots, generation) => {
                self.outgoing = None;
                self.gain(&slots, generation);
            }
            Change::Retire => self.is_retired = true,
            Change::Begin(master) => {
                self.drop_open_move(DropCause::Interrupted, "the source began a new epoch");
                if self
                    .master
                    .as_ref()
                    .is_some_and(|last| last.cluster != master.cluster)
                {
                    // The recovery may have lost some of the copies (S16).
                    self.incoming = None;
                }
                self.standbys.retain(|standby| *standby != master.cell);
                self.master = Some(master);
                self.is_loading = false;
            }
            Change::Standbys(standbys) => self.standbys = standbys,
            Change::Disown(slots) => {
                self.drop_open_move(DropCause::Interrupted, "another shard owns slots of the source");
                self.slots = &self.slots - &slots;
            }
            Change::Give(frozen_at) => {
                if let Some(outgoing) = &mut self.outgoing {
                    outgoing.given = Some(frozen_at);
                    self.slots = &self.slots - &outgoing.slots;
                }
            }
            Change::Close => self.outgoing = None,
            Change::Accept(incoming) => self.incoming = Some(incoming),
            Change::Take(generation) => {
                if let Some(incoming) = self.incoming.take() {
                    self.gain(&incoming.slots, generation);
                }
            }
            Change::Abandon => self.incoming = None,
            Change::Drop(cause, why) => self.drop_open_move(cause, &why),
        }
    }

    fn gain(&mut self, slots: &Slots, generation: u64) {
        self.slots = &self.slots | slots;
        self.generation = self.generation.max(generation);
    }

    fn drop_open_move(&mut self, cause: DropCause, why: &str) {
        if let Some(Outgoing { id, .. }) = self.outgoing.take_if(|outgoing| outgoing.given.is_none()) {
            self.dropped = Some(Dropped {
                id,
                cause,
                why: why.to_owned(),
            });
        }
    }

    fn add_transfer(&mut self, transfer: Transfer) {
        self.transfers.push(transfer);
        let ranges = |transfer: &Transfer| transfer.slots.ranges().count().max(1);
        while self.transfers.iter().map(ranges).sum::<usize>() > TRANSFER_RANGES_MAX {
            self.transfers_from = self.transfers.remove(0).offset;
        }
    }
}

//! Defines the record that a shard's journal keeps about its slots.

use crate::Slots;
use redoubt_types::{ClusterId, Epoch, JournalName, Offset, WallTime};

/// The slots of one shard, its move and its cells. A shard takes part in one move at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct SlotRecord {
    /// The number of changes so far. The default record belongs to a journal that is no shard yet.
    pub revision: u64,
    /// A logical clock. A later owner of a slot has a higher generation than any earlier owner had while it owned the slot.
    pub generation: u64,
    /// The slots that the shard owns.
    pub slots: Slots,
    /// The move of which this shard is the source.
    pub outgoing: Option<Outgoing>,
    /// The move of which this shard is the target.
    pub incoming: Option<Incoming>,
    /// The last move that this shard has dropped.
    pub dropped: Option<Dropped>,
    /// The last cell that began to serve.
    pub master: Option<Master>,
    /// The cells that clients see as the master's replicas.
    pub standbys: Vec<CellAddress>,
    /// Whether the shard accepts no more slots, so that its journal can be deleted.
    pub is_retired: bool,
    /// Whether a restore or an adoption has not finished. Only an adopted server may serve the shard meanwhile (S18).
    pub is_loading: bool,
    /// The newest changes of `slots`, oldest first. A restore needs them (S16).
    pub transfers: Vec<Transfer>,
    /// `transfers` is complete from this offset on.
    pub transfers_from: Offset,
}

/// A move, as its source records it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Outgoing {
    /// The revision that opened the move.
    pub id: u64,
    /// The shard that gets the slots.
    pub target: JournalName,
    /// The slots that move.
    pub slots: Slots,
    /// All slots that the administrator still wants to move to the target. Their keys must fit its memory.
    pub planned: Slots,
    /// Set once the source has given the slots away: its wall clock at the freeze (S14).
    pub given: Option<WallTime>,
}

/// A move, as its target records it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Incoming {
    /// The source's [`Outgoing::id`].
    pub id: u64,
    /// The shard that gives the slots.
    pub source: JournalName,
    /// The slots that move.
    pub slots: Slots,
}

/// A move that ended without a change of owner.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Dropped {
    /// The move's [`Outgoing::id`].
    pub id: u64,
    /// Decides whether another try can succeed.
    pub cause: DropCause,
    /// The reason, for people to read.
    pub why: String,
}

/// Precedes the list of slots in a reason. The reason is part of the log, so this text must never change.
const SLOW_SLOTS: &str = "these slots need a pause of their own: ";
/// So many slots fit into a reason.
const SLOW_SLOTS_MAX: usize = 64;

impl Dropped {
    /// Returns the reason for a move that is too slow because of `slots`.
    pub fn why_slow(slots: &Slots) -> String {
        format!(
            "{SLOW_SLOTS}{}",
            Slots::from_iter(slots.iter().take(SLOW_SLOTS_MAX))
        )
    }

    /// Returns the slots that made the move too slow, if its source has found any.
    pub fn slow_slots(&self) -> Slots {
        let listed = self.why.strip_prefix(SLOW_SLOTS);
        listed.and_then(|slots| slots.parse().ok()).unwrap_or_default()
    }
}

/// The kind of reason for a dropped move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DropCause {
    /// A fault or a flush interrupted the move. The same move may succeed later.
    Interrupted,
    /// The freeze took too long. A move of fewer slots may succeed.
    TooSlow,
    /// An administrator must act first.
    Refused,
}

/// A cell, as cluster clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CellAddress {
    /// The cell's name.
    pub name: String,
    /// Its `host:port`.
    pub address: String,
}

/// The cell that serves a shard in one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Master {
    /// The epoch.
    pub epoch: Epoch,
    /// The journal's cluster id in that epoch. A recovery changes the id.
    pub cluster: ClusterId,
    /// The cell.
    pub cell: CellAddress,
    /// The address for the masters of the other shards.
    pub link_address: String,
    /// Authenticates both ends of such a link. Only writers can read it.
    pub secret: String,
}

/// One change of a shard's slots.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Transfer {
    /// The journal's tail at the change. At this offset, the shard has all keys of `slots`.
    pub offset: Offset,
    /// The slots that the shard has gained or lost.
    pub slots: Slots,
    /// The shard's generation before the change.
    pub generation_before: u64,
}

impl SlotRecord {
    /// Returns the outgoing move if it is undecided.
    pub fn open_move(&self) -> Option<&Outgoing> {
        self.outgoing.as_ref().filter(|outgoing| outgoing.given.is_none())
    }

    /// Returns the outgoing move if its slots are given away.
    pub fn given_move(&self) -> Option<&Outgoing> {
        self.outgoing.as_ref().filter(|outgoing| outgoing.given.is_some())
    }

    /// Returns the slots that the shard owned at the command that begins at `at`, by undoing the later transfers. The result holds only
    /// from `transfers_from` on.
    pub fn slots_at(&self, at: Offset) -> Slots {
        let later = self.transfers.iter().filter(|transfer| transfer.offset > at);
        later.fold(self.slots.clone(), |slots, transfer| &slots ^ &transfer.slots)
    }

    /// Whether the shard takes part in a move.
    pub fn is_moving(&self) -> bool {
        self.outgoing.is_some() || self.incoming.is_some()
    }
}

//! Defines a journal's part in a pair of regions, and the log entries that change it. `state/region.rs` admits them.

mod wire;

use redoubt_shards::SlotRecord;
use redoubt_types::{
    Base, Chain, ClusterId, Epoch, Lineage, LineageStep, Offset, RegionRole, ReplId, Session, SettingsUpdate,
    WallTime,
};
use std::time::Duration;

/// A journal's part in its pair. A journal that was never paired has the default record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RegionRecord {
    /// Counts the changes of the role, the rank and the partner, and the resets.
    pub(crate) revision: u64,
    pub(crate) role: RegionRole,
    /// One journal is the source at the ranks 0, 4, 8 and so on, and the other at 2, 6, 10. A source yields at the rank after its own.
    /// A journal that does not lead has the rank that it follows.
    pub(crate) rank: u64,
    pub(crate) partner: Option<ClusterId>,
    /// How often a reset has discarded a stream of this journal's own.
    pub(crate) rejoins: u32,
    /// The log index after the last reset. The earlier entries hold no byte of the stream (R6).
    pub(crate) stream_index: u64,
    /// The source's revision of the users and parameters that this journal has. Each journal counts its own revisions.
    pub(crate) copied_settings: Option<u64>,
    /// The source's revision of the slot record that this journal has, or else 0.
    pub(crate) copied_slots: u64,
    /// The source's base that this journal's nodes are fetching.
    pub(crate) wanted_base: Option<Base>,
    /// The capture time of the last transaction since the journal was paired.
    pub(crate) captured: WallTime,
    /// The number and the capture time of the last transaction that a forced promotion has kept.
    pub(crate) forced_at: Option<(u64, WallTime)>,
    /// Whether the log has had the entry `GiveUp`, which version 0.1.1 can't read.
    pub(crate) has_given_up: bool,
    /// A journal that may take writes without this journal's knowledge (R15).
    ///
    /// Notes set this field and the next one. A node that has run version 0.1.1 may lack both, so no rule of admission may read them.
    pub(crate) former_partner: Option<ClusterId>,
    /// The source's tail at the last reset (R17).
    pub(crate) catch_up_to: Option<Offset>,
}

impl RegionRecord {
    pub(crate) fn paired_role(&self) -> Option<RegionRole> {
        self.partner.map(|_| self.role)
    }

    /// Whether the journal's log has had an entry of a pair. A node of an earlier release can't read that log.
    pub(crate) const fn is_used(&self) -> bool {
        self.revision > 0
    }
}

/// A change that has no effect unless the record still has the revision that its author saw.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RegionEntry {
    pub(crate) revision: u64,
    pub(crate) change: RegionChange,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RegionChange {
    /// Names the other journal. With `source_rank`, that journal is the source.
    Pair {
        partner: ClusterId,
        source_rank: Option<u64>,
    },
    /// A source forgets its mirror.
    Unpair,
    /// A source with a free lease ends its stream. Its writer has served no client after `ended`, by its own clock (H10).
    Yield { seen_renewals: u64, ended: WallTime },
    /// The other journal leads at this higher rank, and has this journal's whole stream.
    Follow(u64),
    /// The other journal leads at this higher rank, and may lack writes of this journal.
    Fence(u64),
    /// A mirror has the whole stream of a source that has yielded, and becomes the source.
    Promote(Offset, Chain),
    /// The journal becomes the source with the stream that it has. The new replid marks the fork in the lineage.
    Force(ReplId),
    /// An administrator has saved a fenced journal's unmirrored writes.
    Rejoin,
    /// Copies the source's writer.
    Writer(SourceWriter),
    /// Copies the source's changes of users and parameters since its revision `after`.
    Settings {
        after: Option<u64>,
        update: SettingsUpdate,
    },
    /// Copies the slots of a shard. With the default record, the mirror's slots become unknown.
    Slots(Box<SlotRecord>),
    /// Copies the step of the source's lineage that follows `index` earlier steps.
    Step { index: u64, step: LineageStep },
    /// Asks all nodes to fetch this base of the source.
    WantBase(Base),
    /// The stream begins again at a base that a majority holds, or at offset 0.
    Reset { lineage: Lineage, base: Option<Base> },
    /// An administrator fences this journal in favour of `partner`. That journal leads at `rank`, which may be lower than this one's.
    GiveUp { partner: ClusterId, rank: u64 },
    /// A note that sets the former partner, or forgets it.
    Remember(Option<ClusterId>),
    /// A note that precedes a reset, and names the source's tail.
    CatchUpTo(Offset),
}

impl RegionChange {
    /// Whether version 0.1.1 ignores the entry. A note changes neither the revision nor the effect of any other entry.
    pub(crate) const fn is_note(&self) -> bool {
        matches!(self, RegionChange::Remember(_) | RegionChange::CatchUpTo(_))
    }
}

/// The facts about the source's writer that a takeover in the other region needs (H10, H17).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SourceWriter {
    pub(crate) epoch: Epoch,
    pub(crate) renewed_wall: WallTime,
    pub(crate) lease: Duration,
    pub(crate) session: Option<Session>,
}

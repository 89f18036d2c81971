//! Defines the state of mirrored shards. A set of slots is a bit mask, and each slot has one key.

/// The version of each slot's key. A missing key has version 0.
pub(super) type Keys = [u8; 2];

/// How often each event may still happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) moves: u8,
    pub(super) writes: u8,
    pub(super) switches: u8,
    pub(super) forces: u8,
    pub(super) resets: u8,
    pub(super) elections: u8,
    pub(super) stalls: u8,
}

/// `Loading`, `Promoted` and `Serving` are the stages of a source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Role {
    #[default]
    Mirror,
    Loading,
    Promoted,
    Serving,
    Yielded,
}

/// The mirrored part of a slot record. The default record stands for unknown slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Record {
    pub(super) revision: u8,
    pub(super) slots: u8,
    pub(super) generation: u8,
    /// The offset of the last transfer.
    pub(super) transfer_at: u8,
    /// The slots and the generation before that transfer.
    pub(super) before: Option<(u8, u8)>,
    /// Each key's version at its Take. Only the invariants read it: a promotion may lose later versions.
    pub(super) taken: Keys,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Reading {
    pub(super) record: Record,
    pub(super) tail: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Journal {
    pub(super) role: Role,
    pub(super) rank: u8,
    pub(super) record: Record,
    pub(super) tail: u8,
    /// The source's revision of `record`.
    pub(super) copied: u8,
    pub(super) reading: Reading,
    /// The older reading of a node that may become the leader.
    pub(super) follower_reading: Option<Reading>,
    /// The reading that the slots job holds while it waits for the other shards' records.
    pub(super) held_reading: Option<Reading>,
    /// The offset of a prepared Reset.
    pub(super) reset_at: Option<u8>,
    /// The target and the slot of this shard's move.
    pub(super) outgoing: Option<(usize, usize)>,
    /// The source of a move to this shard.
    pub(super) incoming: Option<usize>,
}

impl Journal {
    pub(super) fn serves(&self, slot: usize) -> bool {
        self.role == Role::Serving && self.record.slots & (1 << slot) != 0
    }

    pub(super) fn read(&self) -> Reading {
        let Journal { record, tail, .. } = *self;
        Reading { record, tail }
    }

    /// Commits a change of the source's record.
    pub(super) fn commit(&mut self, slots: u8, generation_min: u8) {
        let record = &mut self.record;
        if slots != record.slots {
            (record.transfer_at, record.before) = (self.tail, Some((record.slots, record.generation)));
        }
        (record.slots, record.generation) = (slots, record.generation.max(generation_min));
        record.revision += 1;
    }

    /// Commits Slots. The mirror's own revision stays, because only its order as a source matters here.
    pub(super) fn copy_slots(&mut self, record: Record) {
        let revision = self.record.revision;
        (self.copied, self.record) = (record.revision, Record { revision, ..record });
    }

    /// Changes the region record, which ends the leader's jobs.
    pub(super) fn change_role(&mut self, role: Role, rank: u8) {
        (self.role, self.rank) = (role, rank);
        (
            self.reading,
            self.follower_reading,
            self.held_reading,
            self.reset_at,
        ) = Default::default();
        if role != Role::Mirror {
            self.copied = 0;
        }
    }
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct World {
    /// A journal's index is `2 * shard + region`, so its partner is `index ^ 1`.
    pub(super) journals: Vec<Journal>,
    /// Each shard's keys at each offset. Its two journals share the stream, because no forced journal writes here.
    streams: [[Keys; 9]; 3],
    /// The last acknowledged versions.
    pub(super) latest: Keys,
    /// The region that has committed a Force.
    pub(super) promoted: Option<usize>,
    /// The slots that a mirror has made unknown for a Reset. A promotion may leave them closed.
    pub(super) forgotten: u8,
    pub(super) budget: Budget,
}

impl World {
    /// Shard N owns slot N, region 0 serves, and the mirrors have caught up.
    pub(super) fn new(shards: usize, slots: usize, budget: Budget) -> World {
        let mut world = World::default();
        (world.budget, world.latest) = (budget, [1; 2]);
        for shard in 0..shards {
            let [mut source, mut mirror] = [Journal::default(); 2];
            if shard < slots {
                (source.record.slots, world.streams[shard][0][shard]) = (1 << shard, 1);
            }
            (source.role, source.record.taken) = (Role::Serving, world.latest);
            source.commit(source.record.slots, 1);
            mirror.copy_slots(source.record);
            mirror.reading = source.read();
            world.journals.extend([source, mirror]);
        }
        world
    }

    /// Returns all journals before a Force, and those of the promoted region after it.
    pub(super) fn live_journals(&self) -> impl Iterator<Item = (usize, &Journal)> {
        let all = self.journals.iter().enumerate();
        all.filter(|(index, _)| self.promoted.is_none_or(|region| index % 2 == region))
    }

    /// Returns the slots that the region of `index` lists in a later generation. A master also counts given moves.
    pub(super) fn later_slots(&self, index: usize, with_given: bool) -> u8 {
        let region = self.journals.iter().skip(index % 2).step_by(2);
        let later = region.filter(|it| it.record.generation > self.journals[index].record.generation);
        later.fold(0, |slots, it| {
            let given = it.outgoing.filter(|_| with_given);
            slots | it.record.slots | given.map_or(0, |(_, slot)| 1 << slot)
        })
    }

    pub(super) fn may_be_closed(&self, slot: usize) -> bool {
        self.promoted.is_some() && self.forgotten & (1 << slot) != 0
    }

    pub(super) fn is_moving(&self, index: usize) -> bool {
        self.journals[index].outgoing.is_some() || self.journals[index].incoming.is_some()
    }

    pub(super) fn keys(&self, index: usize) -> Keys {
        self.streams[index / 2][usize::from(self.journals[index].tail)]
    }

    pub(super) fn append(&mut self, index: usize, slot: usize, version: u8) {
        let mut keys = self.keys(index);
        keys[slot] = version;
        self.journals[index].tail += 1;
        self.streams[index / 2][usize::from(self.journals[index].tail)] = keys;
    }
}

//! Defines one state of a sharded world.

use super::config::{Budget, Config};
use super::records::{Move, Record, Records, Request};

/// The number of the write that the key holds, or `None` if the key does not exist.
pub(super) type Value = Option<u8>;

#[derive(Clone, Debug, Hash)]
pub(super) struct World {
    pub(super) journals: Vec<Journal>,
    /// The current master of each shard, in the shards' order. The former masters follow.
    pub(super) masters: Vec<Master>,
    pub(super) budget: Budget,
    /// The result of the clients' last committed write. Every read must return it.
    pub(super) acknowledged: Value,
    /// One bit for each committed write of a client.
    pub(super) committed_writes: u8,
    /// Whether a shard was flushed while no server had the slot. Such a flush may delete the key or not. The next read decides.
    pub(super) may_be_flushed: bool,
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Journal {
    pub(super) record: Record,
    pub(super) value: Value,
    /// The changes that were sent for the current epoch and revision. Each may arrive at any time, or never.
    pub(super) requests: Vec<Request>,
}

/// One session of a proxy, with its server.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Master {
    pub(super) shard: u8,
    pub(super) epoch: u8,
    pub(super) has_begun: bool,
    /// The shard's record, as the proxy last read it.
    pub(super) record: Record,
    pub(super) server_has_slot: bool,
    pub(super) value: Value,
    pub(super) uncommitted: Vec<(Effect, Value)>,
    /// A copy that waits in a connection to the server, although the proxy no longer uses that connection.
    pub(super) late_copy: Option<Value>,
    pub(super) export: Option<Export>,
    /// The link of which this master is the target.
    pub(super) link: Option<Link>,
    /// The change that ends the move here. The master sends it once its deletions are committed, and repeats it until the record changes.
    pub(super) decision: Option<Request>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Effect {
    Write,
    /// A client's write in which the proxy can't find the keys.
    UnknownKeys,
    Flush {
        had_slot: bool,
    },
    /// The proxy stores or deletes a copy.
    Copy,
}

/// The source's work on an open move.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Export {
    pub(super) open: Move,
    pub(super) is_noting: bool,
    pub(super) listing: Listing,
    pub(super) must_copy: bool,
    /// Whether the source has stopped its work, and only waits for the record.
    pub(super) has_ended: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Listing {
    Due,
    Done,
    Outdated,
}

#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Link {
    pub(super) incoming: Move,
    pub(super) source_epoch: u8,
    pub(super) stage: Stage,
    /// The copy that is on its way.
    pub(super) copy: Option<Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    Offered,
    Accepting,
    Copying,
    Confirming,
}

impl Export {
    pub(super) fn new(open: Move, has_ended: bool) -> Export {
        Export {
            open,
            is_noting: false,
            listing: Listing::Due,
            must_copy: false,
            has_ended,
        }
    }
}

impl Master {
    pub(super) fn execute(&mut self, effect: Effect, value: Value) {
        // As in Redis, the deletion of a missing copy adds nothing to the stream.
        if effect != Effect::Copy || self.value.or(value).is_some() {
            self.uncommitted.push((effect, value));
        }
        self.value = value;
    }

    pub(super) fn end_export(&mut self) {
        self.export = self.export.map(|export| Export::new(export.open, true));
    }
}

impl World {
    /// Shard 0 owns the slot, and the key exists.
    pub(super) fn new(config: &Config, records: &mut Records) -> World {
        let shards = (0..config.shards).map(|shard| {
            let record = records.create(shard, shard == 0);
            let value = record.owns.then_some(0);
            let master = Master {
                shard,
                epoch: 1,
                has_begun: true,
                record,
                server_has_slot: record.owns,
                value,
                ..Master::default()
            };
            (
                Journal {
                    record,
                    value,
                    requests: Vec::new(),
                },
                master,
            )
        });
        let (journals, masters) = shards.unzip();
        World {
            journals,
            masters,
            budget: config.budget,
            acknowledged: Some(0),
            committed_writes: 1,
            may_be_flushed: false,
        }
    }

    pub(super) fn is_current(&self, master: usize) -> bool {
        master < self.journals.len()
    }

    /// Returns the masters that answer clients about the slot.
    pub(super) fn serving(&self) -> impl Iterator<Item = &Master> {
        let current = self.masters[..self.journals.len()].iter();
        current.filter(|master| master.has_begun && master.server_has_slot)
    }

    /// Returns all records of the other shards that a map may show.
    pub(super) fn records_of_others(&self, shard: usize, records: &Records) -> Vec<Record> {
        let others = (0..self.journals.len()).filter(|other| *other != shard);
        others
            .flat_map(|other| records.history(self.journals[other].record))
            .collect()
    }

    /// Sends a change. The journal never admits a change of an old epoch or revision, so the state omits such a change.
    pub(super) fn send(&mut self, master: usize, request: Request) {
        if let Some(journal) = self.journals.get_mut(master)
            && journal.record == self.masters[master].record
            && let Err(at) = journal.requests.binary_search(&request)
        {
            journal.requests.insert(at, request);
        }
    }
}

//! Reads values of Redis' stream type, and computes two digests of each: `written` for the value as it is stored, and `meaning` for its
//! logical content.
//!
//! Both digests cover:
//! - the entries in order, each with its id, fields and values, regardless of how the entries are divided into nodes;
//! - the length, last id, first id, highest deleted id, and the number of entries ever added;
//! - the consumer groups, each with its last id, its pending entries and their consumers.
//!
//! A master does not replicate these parts of a consumer group:
//! - the count of entries that the consumer group has read (before Redis 7.4);
//! - the delivery time and delivery count that change when a consumer reads its history;
//! - a consumer that has received nothing.
//!
//! A healthy former master differs from its replicas in these parts. So `written` covers them, but `meaning` does not.
//!
//! Both digests ignore:
//! - deleted entries;
//! - when a consumer was last seen or active, because a replica sets these times by its own clock;
//! - the state with which Redis 8.6 detects duplicate messages. By default, each server's own settings decide how many message ids it
//!   remembers, and for how long. The ids also expire by that server's clock.
//!
//! Redis 8.8 also lists the entries that `XNACK` has released. They count as pending entries without a consumer, and their order is
//! ignored.
//!
//! The stored length may differ from the number of entries. An old release candidate of Redis wrote such streams, and most servers load
//! them. The digests cover the stored length, because XLEN returns it.
//!
//! A stream from before Redis 7.0 has no first id, highest deleted id or counts, so it never equals a stream of a later server.

use super::digests::ValueDigests;
use super::tag;
use crate::digest::{Digest, FieldHasher, UnorderedSum};
use crate::error::Fault;
use crate::lexer::{Input, Lexer, Parsed};
use crate::listpack::{Item, Listpack};

/// Milliseconds and sequence number.
type Id = (u64, u64);

#[derive(Clone, Copy)]
enum Stage {
    Nodes,
    NodeId,
    Node,
    Numbers(usize),
    ConsumerGroups,
    ConsumerGroupName,
    ConsumerGroupNumbers(usize),
    Pending,
    PendingId,
    PendingTime,
    PendingCount,
    Consumers,
    ConsumerName,
    ConsumerSeen,
    ConsumerActive,
    Owned,
    OwnedId,
    Released,
    ReleasedId,
    Settings(u8),
    Producers,
    ProducerName,
    Messages,
    MessageName,
    MessageId(u8),
    Totals(u8),
}

/// A stream that is being read.
pub(crate) struct Stream {
    /// The version of the stream's encoding. 1: before Redis 7.0; 2: before 7.2; 3: before 8.6; 4: before 8.8; 5: since 8.8.
    version: u8,
    stage: Stage,
    hasher: FieldHasher,
    node: Id,
    /// Whether a node is inconsistent.
    is_inconsistent: bool,
    nodes_left: u64,
    consumer_groups_left: u64,
    pending_left: u64,
    consumers_left: u64,
    owned_left: u64,
    released_left: u64,
    producers_left: u64,
    messages_left: u64,
    consumer_groups: UnorderedSum,
    replicated_consumer_groups: UnorderedSum,
    consumer_group: ConsumerGroup,
    consumer: FieldHasher,
    consumer_owned: UnorderedSum,
}

/// A consumer group that is being read.
struct ConsumerGroup {
    hasher: FieldHasher,
    pending: UnorderedSum,
    consumers: UnorderedSum,
    /// The hash of the name and the last id.
    replicated: FieldHasher,
    pending_ids: UnorderedSum,
    /// The consumers that have pending entries.
    owners: UnorderedSum,
}

impl ConsumerGroup {
    fn new() -> ConsumerGroup {
        ConsumerGroup {
            hasher: FieldHasher::new(tag::CONSUMER_GROUP),
            pending: UnorderedSum::default(),
            consumers: UnorderedSum::default(),
            replicated: FieldHasher::new(tag::CONSUMER_GROUP),
            pending_ids: UnorderedSum::default(),
            owners: UnorderedSum::default(),
        }
    }
}

/// A sink for a string that no digest covers.
fn discard(_: &[u8]) {}

fn id_digest(raw: [u8; 16]) -> Digest {
    let mut hasher = FieldHasher::new(tag::OWNED);
    hasher.raw(&raw);
    hasher.finish()
}

impl Stream {
    pub(super) fn new(version: u8) -> Stream {
        Stream {
            version,
            stage: Stage::Nodes,
            hasher: FieldHasher::new(tag::STREAM),
            node: (0, 0),
            is_inconsistent: false,
            nodes_left: 0,
            consumer_groups_left: 0,
            pending_left: 0,
            consumers_left: 0,
            owned_left: 0,
            released_left: 0,
            producers_left: 0,
            messages_left: 0,
            consumer_groups: UnorderedSum::default(),
            replicated_consumer_groups: UnorderedSum::default(),
            consumer_group: ConsumerGroup::new(),
            consumer: FieldHasher::new(tag::CONSUMER),
            consumer_owned: UnorderedSum::default(),
        }
    }

    /// Returns how many numbers follow the nodes. They hold the length and the last id. Since Redis 7.0 they also hold the first id, the
    /// highest deleted id, and the count of entries ever added. Each id takes two numbers.
    fn number_count(&self) -> usize {
        if self.version == 1 { 3 } else { 8 }
    }

    /// Returns how many numbers follow a consumer group's name. Two numbers hold the last id. Since Redis 7.0, a third holds the count of
    /// entries read.
    fn consumer_group_number_count(&self) -> usize {
        if self.version == 1 { 2 } else { 3 }
    }

    /// Continues reading. Returns the digests once the value has ended.
    pub(super) fn advance(&mut self, lexer: &mut Lexer, input: &mut Input<'_>) -> Parsed<ValueDigests> {
        loop {
            self.stage = match self.stage {
                Stage::NodeId | Stage::Node if self.nodes_left == 0 => {
                    self.hasher.byte(self.version.min(2));
                    Stage::Numbers(0)
                }
                Stage::ConsumerGroupName if self.consumer_groups_left == 0 => match self.version {
                    ..4 => return Ok(self.digests()),
                    _ => Stage::Settings(0),
                },
                Stage::ProducerName if self.producers_left == 0 => Stage::Totals(0),
                Stage::MessageName if self.messages_left == 0 => {
                    self.producers_left -= 1;
                    Stage::ProducerName
                }
                Stage::Totals(2) => return Ok(self.digests()),
                Stage::PendingId if self.pending_left == 0 => Stage::Consumers,
                Stage::ConsumerName if self.consumers_left == 0 && self.version >= 5 => Stage::Released,
                Stage::ConsumerName | Stage::ReleasedId
                    if self.consumers_left == 0 && self.released_left == 0 =>
                {
                    self.end_consumer_group();
                    Stage::ConsumerGroupName
                }
                Stage::OwnedId if self.owned_left == 0 => {
                    self.end_consumer();
                    Stage::ConsumerName
                }
                stage => self.step(stage, lexer, input)?,
            };
        }
    }

    fn digests(&self) -> ValueDigests {
        let digest_with = |consumer_groups: &UnorderedSum| {
            let mut hasher = self.hasher.clone();
            consumer_groups.write_to(&mut hasher);
            hasher.finish()
        };
        ValueDigests {
            written: digest_with(&self.consumer_groups),
            meaning: (!self.is_inconsistent).then(|| digest_with(&self.replicated_consumer_groups)),
        }
    }

    /// Reads one primitive, and returns the next stage.
    fn step(&mut self, stage: Stage, lexer: &mut Lexer, input: &mut Input<'_>) -> Parsed<Stage> {
        Ok(match stage {
            Stage::NodeId => {
                let raw = lexer.whole_string(input)?.try_into();
                self.node = id(raw.map_err(|_| Fault::Broken("a stream's node has no id"))?);
                Stage::Node
            }
            Stage::Node => {
                let bytes = lexer.whole_string(input)?;
                match self.take_node(bytes) {
                    Err(Fault::Inconsistent(_)) => {
                        self.is_inconsistent = true;
                        self.hasher.str(bytes);
                    }
                    result => result?,
                }
                self.nodes_left -= 1;
                Stage::NodeId
            }
            Stage::ConsumerGroupName => {
                lexer.string(input, &mut self.consumer_group.hasher)?;
                Stage::ConsumerGroupNumbers(0)
            }
            Stage::ConsumerName => lexer
                .string(input, &mut self.consumer)
                .map(|()| Stage::ConsumerSeen)?,
            Stage::PendingId => {
                let raw = lexer.fixed(input)?;
                self.consumer_group.pending_ids.add(id_digest(raw));
                self.consumer = FieldHasher::new(tag::PENDING);
                self.consumer.raw(&raw);
                Stage::PendingTime
            }
            Stage::OwnedId => {
                self.consumer_owned.add(id_digest(lexer.fixed(input)?));
                self.owned_left -= 1;
                Stage::OwnedId
            }
            Stage::ReleasedId => {
                lexer.fixed::<16>(input)?;
                self.released_left -= 1;
                Stage::ReleasedId
            }
            Stage::ProducerName => lexer.string(input, &mut discard).map(|()| Stage::Messages)?,
            Stage::MessageName => lexer.string(input, &mut discard).map(|()| Stage::MessageId(0))?,
            Stage::PendingTime => {
                self.consumer.number(lexer.millis(input)?.cast_unsigned());
                Stage::PendingCount
            }
            Stage::ConsumerSeen if self.version >= 3 => lexer.millis(input).map(|_| Stage::ConsumerActive)?,
            Stage::ConsumerSeen | Stage::ConsumerActive => lexer.millis(input).map(|_| Stage::Owned)?,
            _ => self.take_number(stage, lexer.length(input)?),
        })
    }

    fn take_number(&mut self, stage: Stage, n: u64) -> Stage {
        match stage {
            Stage::Nodes => {
                self.nodes_left = n;
                Stage::NodeId
            }
            Stage::Numbers(at) => {
                self.hasher.number(n);
                if at + 1 < self.number_count() {
                    Stage::Numbers(at + 1)
                } else {
                    Stage::ConsumerGroups
                }
            }
            Stage::ConsumerGroups => {
                self.consumer_groups_left = n;
                Stage::ConsumerGroupName
            }
            Stage::ConsumerGroupNumbers(at) => {
                self.consumer_group.hasher.number(n);
                if at == 1 {
                    self.consumer_group.replicated = self.consumer_group.hasher.clone();
                }
                if at + 1 < self.consumer_group_number_count() {
                    Stage::ConsumerGroupNumbers(at + 1)
                } else {
                    Stage::Pending
                }
            }
            Stage::Pending => {
                self.pending_left = n;
                Stage::PendingId
            }
            Stage::PendingCount => {
                self.consumer.number(n);
                self.consumer_group.pending.add(self.consumer.finish());
                self.pending_left -= 1;
                Stage::PendingId
            }
            Stage::Consumers => {
                self.consumers_left = n;
                self.consumer = FieldHasher::new(tag::CONSUMER);
                Stage::ConsumerName
            }
            Stage::Released => {
                self.released_left = n;
                Stage::ReleasedId
            }
            Stage::Settings(0) => Stage::Settings(1),
            Stage::Settings(_) => Stage::Producers,
            Stage::Producers => {
                self.producers_left = n;
                Stage::ProducerName
            }
            Stage::Messages => {
                self.messages_left = n;
                Stage::MessageName
            }
            Stage::MessageId(0) => Stage::MessageId(1),
            Stage::MessageId(_) => {
                self.messages_left -= 1;
                Stage::MessageName
            }
            Stage::Totals(at) => Stage::Totals(at + 1),
            _ => {
                self.owned_left = n;
                Stage::OwnedId
            }
        }
    }

    fn end_consumer(&mut self) {
        self.consumer_owned.write_to(&mut self.consumer);
        self.consumer_group.consumers.add(self.consumer.finish());
        if self.consumer_owned.count > 0 {
            self.consumer_group.owners.add(self.consumer.finish());
        }
        self.consumer = FieldHasher::new(tag::CONSUMER);
        self.consumer_owned = UnorderedSum::default();
        self.consumers_left -= 1;
    }

    fn end_consumer_group(&mut self) {
        let mut ended = std::mem::replace(&mut self.consumer_group, ConsumerGroup::new());
        ended.pending.write_to(&mut ended.hasher);
        ended.consumers.write_to(&mut ended.hasher);
        self.consumer_groups.add(ended.hasher.finish());
        ended.pending_ids.write_to(&mut ended.replicated);
        ended.owners.write_to(&mut ended.replicated);
        self.replicated_consumer_groups.add(ended.replicated.finish());
        self.consumer_groups_left -= 1;
    }

    /// Reads a node. Its header has the counts of live and deleted entries, the names of fields, and a 0. The entries follow.
    fn take_node(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        let mut items = Listpack::open(bytes)?;
        let (_live, _deleted) = (number(&mut items)?, number(&mut items)?);
        let fields = number(&mut items)?;
        let mut names = Vec::new();
        for _ in 0..fields {
            names.push(item(&mut items)?);
        }
        if number(&mut items)? != 0 {
            return Err(Fault::Inconsistent("a stream's node has an invalid header"));
        }
        while let Some(flags) = items.next() {
            let flags = flags?.number().ok_or(BROKEN_ENTRY)?;
            self.take_entry(flags, &names, &mut items)?;
        }
        Ok(())
    }

    /// Reads the part of an entry that follows its flags.
    fn take_entry(&mut self, flags: i64, names: &[Item<'_>], items: &mut Listpack<'_>) -> Result<(), Fault> {
        let (deleted, same_fields) = match flags {
            0..=3 => (flags & 1 != 0, flags & 2 != 0),
            _ => return Err(BROKEN_ENTRY),
        };
        // An entry stores its id as differences from the node's id. They may be negative, and wrap around in 64 bits.
        let ms = self.node.0.wrapping_add_signed(number(items)?);
        let id = (ms, self.node.1.wrapping_add_signed(number(items)?));
        let fields = match same_fields {
            true => names.len() as i64,
            false => number(items)?,
        };
        // A deleted entry is read into a hash that is discarded.
        let mut unused = FieldHasher::new(tag::STREAM);
        let hasher = if deleted { &mut unused } else { &mut self.hasher };
        hasher.number(id.0);
        hasher.number(id.1);
        hasher.number(fields.cast_unsigned());
        let span = if same_fields {
            for name in names {
                name.write_to(hasher);
                item(items)?.write_to(hasher);
            }
            fields.checked_add(3)
        } else {
            for _ in 0..fields {
                item(items)?.write_to(hasher);
                item(items)?.write_to(hasher);
            }
            fields.checked_mul(2).and_then(|n| n.checked_add(4))
        };
        if Some(number(items)?) != span {
            return Err(BROKEN_ENTRY);
        }
        Ok(())
    }
}

const BROKEN_ENTRY: Fault = Fault::Inconsistent("a stream's entry is malformed");

fn id(raw: [u8; 16]) -> Id {
    let both = u128::from_be_bytes(raw);
    ((both >> 64) as u64, both as u64)
}

fn item<'a>(items: &mut Listpack<'a>) -> Result<Item<'a>, Fault> {
    items.next().ok_or(BROKEN_ENTRY)?
}

fn number(items: &mut Listpack<'_>) -> Result<i64, Fault> {
    item(items)?.number().ok_or(BROKEN_ENTRY)
}

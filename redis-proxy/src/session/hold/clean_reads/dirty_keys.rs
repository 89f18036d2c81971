//! Indexes the keys that effects have touched, to decide whether a read may have seen uncommitted data. An *effect* is a command in the
//! master's replication stream.
//!
//! The index covers the stream up to the offset that [`DirtyKeys::indexed`] returns. A key is *dirty* if an uncommitted effect in that part
//! of the stream may have touched the key. The index never reports a dirty key as clean. An effect whose keys are unclear counts as
//! touching every key (H21). This module must not depend on replies, clients or connections.
//!
//! Every argument of an effect counts as a key, in every database. This rule needs no knowledge of key positions, and it can only mark too
//! many keys, never too few. Databases are ignored because `MOVE` and `COPY` can write to another database, which their key specifications
//! do not show (H21).
//!
//! Keys are hashed into *slots*. Each slot stores the stream offset at which the last effect on its keys ended. Two keys in one slot count
//! as the same key. So nothing is ever removed, memory is constant, and the only possible error is to report a clean key as dirty.
//!
//! The stored offset is the end of the effect's whole *transaction*, not the end of the effect itself. The reason is that the first half of
//! a transaction may be on the disks of a majority and still never become part of the journal (H3).

use crate::protocol::command_keys::{Effect, KeyedCommands};
use redoubt_env::planted;
use redoubt_resp::request::RequestHead;
use redoubt_resp::stream::commands;
use redoubt_types::Offset;
use redoubt_types::limits::{DIRTY_KEY_SLOTS, REQUEST_HEAD_ARG_BYTES_MAX, REQUEST_HEAD_ARGS_MAX};

/// The slots of a read's arguments, which include its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadKeys {
    slots: [u32; REQUEST_HEAD_ARGS_MAX],
    len: u8,
}

impl ReadKeys {
    /// Returns the slots of a command's arguments. The command must touch no keys other than those in its arguments. Returns `None` if
    /// `head` holds only some of the arguments.
    pub fn of(head: &RequestHead) -> Option<Self> {
        if head.args.len() < head.arg_count {
            return None;
        }
        let mut keys = ReadKeys {
            slots: [0; REQUEST_HEAD_ARGS_MAX],
            len: 0,
        };
        for arg in head.args.iter().skip(1) {
            *keys.slots.get_mut(usize::from(keys.len))? = slot_of(arg);
            keys.len += 1;
        }
        Some(keys)
    }

    fn slots(&self) -> impl Iterator<Item = u32> {
        self.slots.into_iter().take(usize::from(self.len))
    }
}

/// An index that maps each key slot to the end of the last transaction that touched the slot.
#[derive(Debug)]
pub struct DirtyKeys {
    /// For each slot, the end of the last transaction that touched one of its keys.
    ends: Box<[Offset]>,
    /// The end of the last transaction whose keys are unclear. Such a transaction counts as touching every key.
    all_keys_end: Offset,
    indexed: Offset,
}

impl DirtyKeys {
    /// Creates an empty index at `start`. `start` must be a transaction boundary, and everything before it must be committed.
    pub fn new(start: Offset) -> Self {
        DirtyKeys {
            ends: vec![Offset::ZERO; DIRTY_KEY_SLOTS].into(),
            all_keys_end: Offset::ZERO,
            indexed: start,
        }
    }

    /// Indexes the stream's next transaction, which ends at `end`. `bytes` is `None` if the transaction's bytes are no longer available.
    pub(crate) fn index_transaction(
        &mut self,
        bytes: Option<&[u8]>,
        end: Offset,
        command_table: Option<&KeyedCommands>,
    ) {
        let all_keys_known = match (bytes, command_table) {
            (Some(bytes), Some(command_table)) => self.touch_named(bytes, end, command_table),
            _ => false,
        };
        if !all_keys_known {
            self.all_keys_end = end;
        }
        self.indexed = end;
    }

    /// Marks the keys that the transaction names. Returns true if the transaction can touch no other keys.
    fn touch_named(&mut self, transaction: &[u8], end: Offset, command_table: &KeyedCommands) -> bool {
        for command in commands(transaction) {
            let Ok(command) = command else {
                return false;
            };
            match command_table.effect(&command.args) {
                Effect::Named => {
                    for arg in &command.args[1..] {
                        self.ends[slot_of(arg) as usize] = end;
                    }
                }
                Effect::Nothing => {}
                Effect::Unclear => return false,
            }
        }
        true
    }

    /// Returns the end of the indexed stream. Effects beyond it may have touched any key.
    pub(crate) fn indexed(&self) -> Offset {
        self.indexed
    }

    /// Whether all indexed effects on these keys ended at or before `committed`.
    pub(crate) fn are_clean(&self, keys: &ReadKeys, committed: Offset) -> bool {
        let is_dirty = |slot: u32| self.ends[slot as usize] > committed;
        let by_name = keys.slots().any(is_dirty) && !planted::on("h21_keys_are_not_asked");
        let unclear = self.all_keys_end > committed && !planted::on("h21_unclear_touches_nothing");
        !(by_name || unclear)
    }
}

/// Returns the slot of a key. Only the start of a long key is hashed, because a request's head holds only the start of each argument.
fn slot_of(key: &[u8]) -> u32 {
    let shown = &key[..key.len().min(REQUEST_HEAD_ARG_BYTES_MAX)];
    crc32fast::hash(shown) % DIRTY_KEY_SLOTS as u32
}

#[cfg(test)]
mod tests;

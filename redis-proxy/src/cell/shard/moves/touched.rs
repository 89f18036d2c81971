//! Notes which keys of the moving slots the stream touches (S7, S8). This module is pure.
//!
//! Any argument of an effect may be a key. A wrong guess is harmless: the source finds no such key, and the target deletes it.

use crate::protocol::command_keys::{Effect, KeyedCommands};
use bytes::{Buf, Bytes, BytesMut};
use redoubt_env::planted;
use redoubt_resp::command_table::{Fact, Facts};
use redoubt_resp::stream::commands;
use redoubt_shards::{Slots, slot_of};
use redoubt_types::Offset;
use std::collections::BTreeSet;

/// The data that the source must copy again.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    pub(super) keys: BTreeSet<Bytes>,
    /// The slots in which unknown keys may have changed. A command in cluster mode stays within the slot of its arguments.
    pub(super) slots: BTreeSet<u16>,
}

/// Reads the captured stream during a move.
pub(in crate::cell::shard) struct TouchedKeys {
    slots: Slots,
    table: KeyedCommands,
    /// The bytes that are not parsed yet, and their offset.
    unparsed: (BytesMut, Offset),
    /// The length of the incomplete command at which the last parse ended.
    incomplete_bytes: usize,
    /// The start of the first command that counts.
    start: Option<Offset>,
    /// `None` after a flush.
    changes: Option<Changes>,
}

impl TouchedKeys {
    pub(super) fn new(slots: Slots, table: KeyedCommands) -> Self {
        TouchedKeys {
            slots,
            table,
            unparsed: Default::default(),
            incomplete_bytes: 0,
            start: None,
            changes: Some(Changes::default()),
        }
    }

    /// Sets the start. It MUST be an offset that the server has reported after capture began to feed this value.
    pub(super) fn start_at(&mut self, start: Offset) {
        self.start = Some(start);
        self.parse();
    }

    /// Takes the next bytes of the stream, which begin at `offset`.
    pub(in crate::cell::shard) fn feed(&mut self, offset: Offset, bytes: &[u8]) {
        if self.unparsed.0.is_empty() {
            self.unparsed.1 = offset;
        }
        self.unparsed.0.extend_from_slice(bytes);
        // Each parse begins at the start of the incomplete command. A parse after every read would take quadratic time.
        if self.unparsed.0.len() >= 2 * self.incomplete_bytes {
            self.parse();
        }
    }

    /// Returns the changes since the last call, or `None` if the server was flushed at any time.
    pub(super) fn take(&mut self) -> Option<Changes> {
        self.parse();
        self.changes.as_mut().map(std::mem::take)
    }

    pub(super) fn was_flushed(&mut self) -> bool {
        self.parse();
        self.changes.is_none()
    }

    fn parse(&mut self) {
        let Some(start) = self.start else { return };
        let (mut bytes, offset) = std::mem::take(&mut self.unparsed);
        let mut effects = commands(&bytes[bytes.len().min(start.since(offset).unwrap_or(0) as usize)..]);
        for effect in &mut effects {
            let facts = effect
                .as_ref()
                .map(|it| Facts::of_name(it.name()))
                .unwrap_or_default();
            match effect {
                Ok(effect)
                    if (facts.has(Fact::ChangesAnyKey)
                        || self.table.is_unknown_without_keys(&effect.args))
                        && !planted::on("s08_flush_is_ignored") =>
                {
                    self.changes = None
                }
                // A script can hide a name in this way.
                Ok(effect) if effect.name().contains(&0) => self.changes = None,
                Ok(effect) if facts.has(Fact::LargeValues) => {
                    self.note(Effect::Named, effect.args.get(1..2).unwrap_or_default())
                }
                Ok(effect) => self.note(self.table.effect(&effect.args), &effect.args[1..]),
                Err(_) => self.changes = None,
            }
        }
        let parsed = bytes.len() - effects.rest().len();
        bytes.advance(parsed);
        self.incomplete_bytes = bytes.len();
        self.unparsed = (bytes, offset.advance(parsed as u64));
    }

    fn note(&mut self, effect: Effect, args: &[&[u8]]) {
        let Some(changes) = &mut self.changes else { return };
        let moving = args.iter().filter(|arg| self.slots.contains(slot_of(arg)));
        match effect {
            Effect::Named => changes.keys.extend(moving.map(|key| Bytes::copy_from_slice(key))),
            Effect::Unclear => changes.slots.extend(moving.map(|key| slot_of(key))),
            Effect::Nothing => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_resp::stream::encode_command;

    fn stream(lines: &[&str]) -> BytesMut {
        let mut bytes = BytesMut::new();
        for line in lines {
            encode_command(&Vec::from_iter(line.split(' ').map(str::as_bytes)), &mut bytes);
        }
        bytes
    }

    #[test]
    fn s08_keys_slots_and_flushes_are_noted_wherever_the_stream_is_cut() {
        let earlier = &stream(&["SET {a}0 v", "FLUSHALL"])[3..];
        let bytes = [
            earlier,
            &stream(&["SET {a}1 {a}v", "SET c v", "PING", "TS.ADD {b}1 5"]),
        ]
        .concat();
        for cut in 0..bytes.len() {
            let mut touched = TouchedKeys::new(
                [slot_of(b"a"), slot_of(b"b")].into_iter().collect(),
                KeyedCommands::default(),
            );
            let offset = |position: usize| Offset::new(100 + position as u64);
            touched.feed(offset(0), &bytes[..cut]);
            touched.start_at(offset(earlier.len()));
            touched.feed(offset(cut), &bytes[cut..]);
            assert_eq!(
                touched.take(),
                Some(Changes {
                    keys: ["{a}1".into()].into(),
                    slots: [slot_of(b"b")].into()
                })
            );
            touched.feed(offset(bytes.len()), &stream(&["flushdb"]));
            assert_eq!([touched.take(), touched.take()], [None, None]);
        }
    }
}

//! Checks each effect of the captured stream against the slots that the shard owns (S19). This module is pure.
//!
//! The server checks a command's slot only when the command begins. A blocked client can write later, and a script can change the server's
//! slots. So capture passes all bytes through the guard before it appends them, and ends the session at a write in another shard's slot.
//! That write never reaches the journal, so no reply is released behind it. The server must then be fed again.
//!
//! ```text
//! source:  ── owned ── freeze ── last round ── seal ── Give ──▶
//! a write is:  copied        copied again          refused
//! ```
//!
//! Two kinds of effect pass in any slot: the copies that the move has announced, and deletions. The server itself deletes the copies that
//! expire or are evicted, and the stream does not show who has made a deletion.

use super::first_key::FirstKeys;
use bytes::Bytes;
use redoubt_env::planted;
use redoubt_resp::command_table::{Fact, Facts};
use redoubt_shards::{Slots, slot_of};
use redoubt_types::Offset;
use std::collections::BTreeSet;

/// Reads the stream of one session. It keeps no value in memory.
#[derive(Default)]
pub(super) struct SlotGuard {
    first_keys: FirstKeys,
    /// An earlier session has made the copies before this offset.
    start: Offset,
    owned: Slots,
    /// The owned slots that the last round copies, and whether an effect has written to them since that round began.
    last_round: (Slots, bool),
    /// The keys that the move is about to restore.
    pub(super) copies: BTreeSet<Bytes>,
    /// An incomplete header, or a command that is cut before the end of its first key.
    unparsed: Vec<u8>,
    /// The rest of the current command: the bytes of one argument, and then whole arguments.
    skipped: (usize, usize),
    /// The slot to which the current command writes.
    slot: Option<u16>,
    refusal: Option<Refusal>,
}

/// An effect that must not be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("a blocked client or a script has written to slot {0}, which this shard does not own")]
    ForeignSlot(u16),
    #[error("a script has deleted whole slots with CLUSTER FLUSHSLOT or TRIMSLOTS")]
    SlotDeletion,
}

/// Takes a header such as `$3\r\n` off `bytes`, and returns its number. Capture's own scanner refuses a malformed stream.
fn take_header(bytes: &mut &[u8]) -> Option<usize> {
    let (header, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n')? + 1);
    *bytes = rest;
    let digits = header.iter().filter(|byte| byte.is_ascii_digit());
    Some(digits.fold(0_usize, |number, digit| {
        number
            .saturating_mul(10)
            .saturating_add(usize::from(digit - b'0'))
    }))
}

fn take_argument<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = take_header(bytes)?;
    let (argument, rest) = bytes.split_at_checked(len.saturating_add(2))?;
    *bytes = rest;
    argument.get(..len)
}

impl SlotGuard {
    /// `start` MUST be an offset that the server has reported.
    pub(super) fn new(first_keys: FirstKeys, start: Offset, owned: Slots) -> Self {
        SlotGuard {
            first_keys,
            start,
            owned,
            ..SlotGuard::default()
        }
    }

    pub(super) fn set_owned(&mut self, owned: Slots) {
        self.owned = owned;
    }

    /// Call this before the last round takes the touched keys.
    pub(super) fn begin_last_round(&mut self, slots: Slots) {
        self.last_round = (slots, false);
    }

    /// Refuses all later writes to the slots of the last round. Returns false instead if that round may have missed a write.
    pub(super) fn seal(&mut self) -> bool {
        let (slots, is_written) = std::mem::take(&mut self.last_round);
        if !is_written {
            self.owned = &self.owned - &slots;
        }
        !is_written
    }

    /// Takes the next bytes of the stream, which begin at `offset`.
    ///
    /// # Errors
    /// When an effect must not be appended. All later calls fail too.
    pub(super) fn feed(&mut self, offset: Offset, bytes: &[u8]) -> Result<(), Refusal> {
        let earlier_bytes = self.start.since(offset).unwrap_or(0) as usize;
        let (earlier, later) = bytes.split_at(earlier_bytes.min(bytes.len()));
        for (bytes, is_earlier) in [(earlier, true), (later, false)] {
            if self.unparsed.is_empty() {
                self.unparsed = self.parse(bytes, is_earlier).to_vec();
            } else if !bytes.is_empty() {
                let mut unparsed = std::mem::take(&mut self.unparsed);
                unparsed.extend_from_slice(bytes);
                let parsed = unparsed.len() - self.parse(&unparsed, is_earlier).len();
                unparsed.drain(..parsed);
                self.unparsed = unparsed;
            }
        }
        self.refusal.map_or(Ok(()), Err)
    }

    /// Returns the bytes that need their continuation.
    fn parse<'a>(&mut self, mut bytes: &'a [u8], is_earlier: bool) -> &'a [u8] {
        loop {
            let skipped = self.skipped.0.min(bytes.len());
            (bytes, self.skipped.0) = (&bytes[skipped..], self.skipped.0 - skipped);
            match self.skipped {
                (0, 0) => {
                    // The touched keys include a command only once it is whole. So a command counts at its end here too.
                    if let Some(slot) = self.slot.take() {
                        self.check_write(slot);
                    }
                    match self.begin_command(bytes, is_earlier) {
                        Some(rest) => bytes = rest,
                        None => return bytes,
                    }
                }
                (0, arguments) => match take_header(&mut bytes) {
                    Some(len) => self.skipped = (len.saturating_add(2), arguments - 1),
                    None => return bytes,
                },
                _ => return bytes,
            }
        }
    }

    /// Reads a command up to its first key, and returns the bytes after that key.
    fn begin_command<'a>(&mut self, mut bytes: &'a [u8], is_earlier: bool) -> Option<&'a [u8]> {
        let (mut left, mut is_cut) = (take_header(&mut bytes)?.saturating_sub(1), false);
        // A server ignores the part of a name after a NUL.
        let name = take_argument(&mut bytes)?.split(|byte| *byte == 0).next()?;
        let arguments = std::iter::from_fn(|| {
            left = left.checked_sub(1).filter(|_| !is_cut)?;
            let argument = take_argument(&mut bytes);
            is_cut = argument.is_none();
            argument
        });
        let key = self.first_keys.first_key(name, arguments);
        if is_cut {
            return None;
        }
        let facts = Facts::of_name(name);
        if facts.has(Fact::DeletesSlots) {
            self.refusal.get_or_insert(Refusal::SlotDeletion);
        }
        let mut passes = |key: &[u8]| {
            facts.has(Fact::Deletes)
                || (name.eq_ignore_ascii_case(b"restore") && (is_earlier || self.copies.remove(key)))
        };
        self.slot = key.filter(|key| !passes(key)).map(slot_of);
        self.skipped = (0, left);
        Some(bytes)
    }

    fn check_write(&mut self, slot: u16) {
        self.last_round.1 |= self.last_round.0.contains(slot);
        if !self.owned.contains(slot) && !planted::on("s19_foreign_write_is_released") {
            self.refusal.get_or_insert(Refusal::ForeignSlot(slot));
        }
    }
}

#[cfg(test)]
mod tests;

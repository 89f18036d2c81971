//! Keeps the bytes of the commands that a master has got and not answered, as far as the budget allows.

use super::super::budget::Share;
use super::super::commands::Kind;
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;

/// The memory that a command needs beside its bytes.
const ENTRY_BYTES: usize = 64;
/// An empty queue frees its memory if it has room for more commands than this.
const IDLE_ENTRIES_MAX: usize = 16;

/// The unanswered commands of one client, the oldest first.
pub(super) struct Unanswered {
    /// The number of commands before `commands` whose bytes were dropped.
    forgotten: u64,
    commands: VecDeque<(Bytes, Kind)>,
    /// The bytes so far of a command that is passed on in pieces. `None` if they were dropped.
    partial: Option<BytesMut>,
    /// The charge for `commands` and `partial`.
    bytes: usize,
    /// The charge for the commands of the open transaction.
    queued_bytes: usize,
    share: Share,
}

impl Unanswered {
    pub(super) fn new(share: Share) -> Self {
        Unanswered {
            forgotten: 0,
            commands: VecDeque::new(),
            partial: Some(BytesMut::new()),
            bytes: 0,
            queued_bytes: 0,
            share,
        }
    }

    /// Returns the number of whole commands.
    pub(super) fn len(&self) -> u64 {
        self.forgotten + self.commands.len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds a piece of a command. Returns `false` if the budget forces this type to drop a command whose reply matters.
    pub(super) fn push(&mut self, piece: Bytes, is_last: bool, kind: Kind) -> bool {
        let Some(partial) = &mut self.partial else {
            if is_last {
                (self.forgotten, self.partial) = (self.forgotten + 1, Some(BytesMut::new()));
            }
            return true;
        };
        self.bytes += piece.len() + if is_last { ENTRY_BYTES } else { 0 };
        if is_last && partial.is_empty() {
            self.commands.push_back((piece, kind));
        } else {
            partial.extend_from_slice(&piece);
            if is_last {
                self.commands.push_back((std::mem::take(partial).freeze(), kind));
            }
        }
        if self.share.set(self.bytes + self.queued_bytes) {
            return true;
        }
        let dropped = std::mem::take(&mut self.commands);
        (self.forgotten, self.bytes) = (self.forgotten + dropped.len() as u64, 0);
        self.partial.take_if(|_| !is_last);
        self.share.set(self.queued_bytes);
        kind == Kind::Ordinary && dropped.iter().all(|(_, kind)| *kind == Kind::Ordinary)
    }

    /// Returns the kind of the command that the next reply belongs to.
    pub(super) fn next_kind(&self) -> Kind {
        let next = self.commands.front().filter(|_| self.forgotten == 0);
        next.map_or(Kind::Ordinary, |(_, kind)| *kind)
    }

    /// Removes the oldest command. Returns its bytes, unless they were dropped. With `stays_queued`, they stay charged until
    /// [`Unanswered::settle`] ends the transaction.
    pub(super) fn pop(&mut self, stays_queued: bool) -> Option<Bytes> {
        if self.forgotten > 0 {
            self.forgotten -= 1;
            return None;
        }
        let (bytes, _) = self.commands.pop_front()?;
        self.bytes -= bytes.len() + ENTRY_BYTES;
        self.queued_bytes += if stays_queued {
            bytes.len() + ENTRY_BYTES
        } else {
            0
        };
        Some(bytes)
    }

    /// Returns the memory of the answered commands to the budget.
    pub(super) fn settle(&mut self, in_transaction: bool) {
        self.queued_bytes *= usize::from(in_transaction);
        self.share.set(self.bytes + self.queued_bytes);
        if self.commands.is_empty() && self.commands.capacity() > IDLE_ENTRIES_MAX {
            self.commands = VecDeque::new();
        }
    }

    /// Returns the whole commands and the bytes after them, unless some were dropped.
    pub(super) fn all(&self) -> Option<(impl Iterator<Item = &Bytes> + Clone, &[u8])> {
        let partial = self.partial.as_deref().filter(|_| self.forgotten == 0)?;
        Some((self.commands.iter().map(|(bytes, _)| bytes), partial))
    }

    /// Removes all commands. They stay charged until the next change, because the caller keeps their bytes for the next master.
    pub(super) fn clear(&mut self) {
        (self.commands, self.partial, self.bytes) = (VecDeque::new(), Some(BytesMut::new()), 0);
    }
}

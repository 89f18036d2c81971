//! Keeps the bytes of the commands that a master has got and not answered, as far as the budget allows.

use super::super::budget::Share;
use super::super::commands::Kind;
use bytes::{Bytes, BytesMut};
use redoubt_resp::request::skip_command;
use std::collections::VecDeque;

/// The memory that a command needs beside its bytes.
const ENTRY_BYTES: usize = 64;
/// An empty queue frees its memory if it has room for more commands than this.
const IDLE_ENTRIES_MAX: usize = 16;

/// One command, or a [run](super::runs).
struct Entry {
    bytes: Bytes,
    kind: Kind,
    /// The number of its commands, and of those that have no reply.
    count: u64,
    left: u64,
}

/// The unanswered commands of one client, the oldest first.
pub(super) struct Unanswered {
    /// The number of commands before `commands` whose bytes were dropped.
    forgotten: u64,
    commands: VecDeque<Entry>,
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
        self.forgotten + self.commands.iter().map(|entry| entry.left).sum::<u64>()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.forgotten == 0 && self.commands.is_empty()
    }

    /// Adds a piece of a command. If the budget forces this type to drop commands, returns the start of each one whose reply matters.
    pub(super) fn push(&mut self, piece: Bytes, is_last: bool, kind: Kind) -> Vec<(Kind, Bytes)> {
        let Some(partial) = &mut self.partial else {
            if is_last {
                (self.forgotten, self.partial) = (self.forgotten + 1, Some(BytesMut::new()));
            }
            return Vec::new();
        };
        self.bytes += piece.len() + if is_last { ENTRY_BYTES } else { 0 };
        let whole = match is_last && partial.is_empty() {
            true => Some(piece),
            false => {
                partial.extend_from_slice(&piece);
                is_last.then(|| std::mem::take(partial).freeze())
            }
        };
        self.commands.extend(whole.map(|bytes| Entry {
            bytes,
            kind,
            count: 1,
            left: 1,
        }));
        self.charge(is_last, kind)
    }

    /// Works like [`Unanswered::push`], for a run of `count` commands. No transaction may queue them.
    pub(super) fn push_run(&mut self, bytes: Bytes, count: u64) -> Vec<(Kind, Bytes)> {
        let kind = Kind::Ordinary;
        self.bytes += bytes.len() + ENTRY_BYTES;
        self.commands.push_back(Entry {
            bytes,
            kind,
            count,
            left: count,
        });
        self.charge(true, kind)
    }

    /// Drops all bytes if they exceed the budget. The arguments and the result are those of [`Unanswered::push`].
    fn charge(&mut self, is_last: bool, kind: Kind) -> Vec<(Kind, Bytes)> {
        if self.share.set(self.bytes + self.queued_bytes) {
            return Vec::new();
        }
        (self.forgotten, self.bytes) = (self.len(), 0);
        let whole = std::mem::take(&mut self.commands).into_iter();
        let begun = self.partial.take_if(|_| !is_last).map(|it| (kind, it.freeze()));
        self.share.set(self.queued_bytes);
        let dropped = whole.map(|entry| (entry.kind, entry.bytes)).chain(begun);
        Vec::from_iter(dropped.filter(|(kind, _)| *kind != Kind::Ordinary))
    }

    /// Returns the kind of the command that the next reply belongs to.
    pub(super) fn next_kind(&self) -> Kind {
        let next = self.commands.front().filter(|_| self.forgotten == 0);
        next.map_or(Kind::Ordinary, |entry| entry.kind)
    }

    /// Removes the oldest command. Returns its bytes, unless they were dropped or its run goes on. With `stays_queued`, they stay charged until
    /// [`Unanswered::settle`] ends the transaction.
    pub(super) fn pop(&mut self, stays_queued: bool) -> Option<Bytes> {
        if self.forgotten > 0 {
            self.forgotten -= 1;
            return None;
        }
        let oldest = self.commands.front_mut()?;
        oldest.left -= 1;
        if oldest.left > 0 {
            return None;
        }
        let bytes = self.commands.pop_front()?.bytes;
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
    pub(super) fn all(&self) -> Option<(Vec<Bytes>, &[u8])> {
        let partial = self.partial.as_deref().filter(|_| self.forgotten == 0)?;
        let mut commands = Vec::new();
        for entry in &self.commands {
            let mut rest = entry.bytes.clone();
            for later in (1..entry.count).rev() {
                let command = rest.split_to(rest.len() - skip_command(&rest)?.1.len());
                commands.extend((later < entry.left).then_some(command));
            }
            commands.push(rest);
        }
        Some((commands, partial))
    }

    /// Removes all commands. They stay charged until the next change, because the caller keeps their bytes for the next master.
    pub(super) fn clear(&mut self) {
        (self.commands, self.partial, self.bytes) = (VecDeque::new(), Some(BytesMut::new()), 0);
    }
}

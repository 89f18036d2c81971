//! Holds one client's replies, and decides when each reply may leave for the client.
//!
//! ```text
//!  client ◀─ released │ held, in pieces │ incoming ◀─ server
//! ```
//!
//! The *gate* collects replies in batches, and decides when each batch is released. Incoming bytes become held only with a [`Ticket`],
//! which identifies their batch. The outbox gives no access to held bytes. It releases them only when it is given a [`Released`], which
//! says how far the gate has released the batches.
//!
//! After each batch, the proxy asks the server for its replication offset. This query is the batch's *barrier*. The batch then waits for
//! four [conditions](super::gate):
//!
//! - *committed*: The journal has committed the stream up to that offset.
//! - *current*: This proxy was still the only writer at some moment after the barrier's reply.
//! - *indexed*: The keys of all uncommitted effects up to that offset are known.
//! - *invalidated*: Caching clients have the batch's invalidations.
//!
//! A *piece* is a run of held bytes that leave together. Pieces leave in order, so a waiting piece blocks all later ones. The first piece
//! leaves when its batch meets the conditions for that kind of piece:
//!
//! | piece | conditions | why these are enough |
//! |---|---|---|
//! | any | committed, current, invalidated | Everything that it shows is durable, and no other writer had taken over. |
//! | changes nothing | committed, current | It has caused no invalidation. |
//! | clean read | indexed, current | No uncommitted effect has touched its keys ([`CleanReads`](super::CleanReads)). |
//! | reveals nothing, and a script keeps the server busy | none | It depends on no data ([`RequestKind`](super::RequestKind)). |
//! | invalidation | none | It shows no value ([`Cache`](super::Cache)). |
//!
//! The rows between the first and the last depend on the reply's command. They apply only once that command is no longer a guess (H37).
//!
//! The outbox must not parse RESP, do I/O or read a clock.

use super::{ReadKeys, Released, ReplyClass, Ticket};
use bytes::{Buf, BufMut, BytesMut};
use redoubt_types::limits::CLIENT_HELD_PIECES_MAX;
use redoubt_types::{BootTime, Offset};
use std::collections::VecDeque;

/// The properties of a reply that decide what it waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplyKind {
    /// The properties that follow from its command.
    pub answered: ReplyClass,
    /// The keys that the reply shows, if it shows nothing else.
    pub reads: Option<ReadKeys>,
    /// Set if the reply is an invalidation for a caching client.
    pub invalidates: Option<Invalidates>,
    /// Whether `answered` and `reads` may describe another command's reply.
    pub is_guess: bool,
}

/// How certain it is that a reply is only an invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalidates {
    /// The reply is a push that only the server can send.
    Surely,
    /// The reply looks like an invalidation message, but a script could have made it up.
    Maybe,
}

/// The facts that the outbox needs in order to release a reply before the reply's whole batch is released.
pub trait EarlyRelease {
    /// Whether a script keeps the server busy, so that it refuses barriers.
    fn server_is_busy(&self) -> bool;

    /// Whether no uncommitted write has touched `keys`. MUST return false if the index of clean reads holds a write after offset
    /// `committed` that may have touched one of the keys.
    fn are_clean(&self, keys: &ReadKeys, committed: Offset) -> bool;
}

/// Bytes that leave together.
#[derive(Debug)]
struct Piece {
    ticket: Ticket,
    kind: ReplyKind,
    len: usize,
    received: BootTime,
}

impl Piece {
    /// Applies the table at the top of this module.
    fn may_leave(&self, released: &Released, early: &impl EarlyRelease) -> bool {
        let (ticket, kind) = (self.ticket, &self.kind);
        let is_clean = |keys| early.are_clean(keys, released.committed);
        let may_leave_early = || {
            (!kind.answered.changes && released.allows_unchanging(ticket))
                || (released.clean_reads(ticket) && kind.reads.as_ref().is_some_and(is_clean))
                || (kind.answered.reveals_nothing && early.server_is_busy())
        };
        released.all(ticket)
            || (!kind.is_guess && may_leave_early())
            || kind.invalidates == Some(Invalidates::Surely)
    }
}

impl ReplyKind {
    /// The kind of a reply whose command is unknown.
    pub(crate) const ANYTHING: ReplyKind = ReplyKind {
        answered: ReplyClass::ANYTHING,
        reads: None,
        invalidates: None,
        is_guess: false,
    };

    /// Returns a kind that waits at least as long as `self` and at least as long as `other`.
    fn merged(self, other: Self) -> Self {
        ReplyKind {
            answered: ReplyClass {
                reveals_nothing: self.answered.reveals_nothing && other.answered.reveals_nothing,
                changes: self.answered.changes || other.answered.changes,
            },
            reads: None,
            invalidates: self.invalidates.or(other.invalidates).map(|_| Invalidates::Maybe),
            is_guess: self.is_guess || other.is_guess,
        }
    }
}

/// One client's replies, in one buffer: released bytes, then held ones, then incoming ones.
#[derive(Debug, Default)]
pub struct Outbox {
    bytes: BytesMut,
    released_end: usize,
    held_end: usize,
    /// The pieces between `released_end` and `held_end`, oldest first.
    held: VecDeque<Piece>,
    /// How many of the pieces have invalidations.
    invalidations: usize,
    /// When [`Outbox::receive`] got the first of the incoming bytes.
    incoming_since: Option<BootTime>,
}

impl Outbox {
    /// Creates an outbox that begins with the result of another outbox's [`Outbox::take_released`].
    pub(crate) fn with_released(bytes: BytesMut) -> Self {
        Outbox {
            released_end: bytes.len(),
            held_end: bytes.len(),
            bytes,
            ..Outbox::default()
        }
    }

    /// Appends incoming bytes. Their waiting time is measured from the time `now`.
    pub fn receive(&mut self, bytes: &[u8], now: BootTime) {
        self.bytes.extend_from_slice(bytes);
        self.incoming_since.get_or_insert(now);
    }

    /// Returns the buffer, with space for `at_least` more incoming bytes.
    pub fn tail(&mut self, at_least: usize) -> &mut impl BufMut {
        self.bytes.reserve(at_least);
        &mut self.bytes
    }

    /// Returns the bytes that are not held yet.
    pub fn incoming(&self) -> &[u8] {
        &self.bytes[self.held_end..]
    }

    /// Works like [`Outbox::incoming`].
    pub(crate) fn incoming_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.held_end..]
    }

    /// Keeps only the first `len` incoming bytes.
    pub(crate) fn truncate_incoming(&mut self, len: usize) {
        self.bytes.truncate(self.held_end + len);
        self.incoming_since.take_if(|_| len == 0);
    }

    /// Ends the guesses about the held replies. Unless they `are_right`, those replies count as the replies to any command.
    pub(crate) fn settle_guesses(&mut self, are_right: bool) {
        for piece in self.held.iter_mut().filter(|piece| piece.kind.is_guess) {
            if !are_right {
                piece.kind = piece.kind.merged(ReplyKind::ANYTHING);
            }
            piece.kind.is_guess = false;
        }
    }

    /// Replaces the incoming bytes from `start` on with the output of `rewrite`.
    pub fn rewrite<T>(&mut self, start: usize, rewrite: impl FnOnce(&[u8], &mut BytesMut) -> T) -> T {
        let old = &self.incoming()[start..];
        let mut new = BytesMut::with_capacity(old.len());
        let result = rewrite(old, &mut new);
        self.bytes.truncate(self.held_end + start);
        self.bytes.extend_from_slice(&new);
        result
    }

    /// Holds the first `len` incoming bytes.
    ///
    /// # Panics
    /// When fewer than `len` bytes are incoming. Bytes that arrive later would otherwise leave with this ticket.
    pub fn hold(&mut self, len: usize, ticket: Ticket, kind: ReplyKind, now: BootTime) {
        let incoming = self.incoming().len();
        assert!(len <= incoming, "can't hold {len} of {incoming} bytes");
        self.held_end += len;
        let received = self.incoming_since.take().unwrap_or(now);
        // The proxy stops reading from the server when there are too many pieces, so merge pieces before that limit is near.
        let is_crowded = self.held.len() >= CLIENT_HELD_PIECES_MAX / 2;
        match self.held.back_mut().filter(|last| last.ticket == ticket) {
            Some(last) if last.kind == kind => last.len += len,
            Some(last) if is_crowded => {
                self.invalidations +=
                    usize::from(kind.invalidates.is_some() && last.kind.invalidates.is_none());
                last.kind = last.kind.merged(kind);
                last.len += len;
            }
            _ => {
                self.invalidations += usize::from(kind.invalidates.is_some());
                self.held.push_back(Piece {
                    ticket,
                    kind,
                    len,
                    received,
                });
            }
        }
    }

    /// Appends the proxy's own reply to a command that was not forwarded. This reply waits only for the replies before it.
    ///
    /// # Panics
    /// When a server's reply is incoming. Its bytes would otherwise leave in place of the proxy's reply.
    pub fn refuse(&mut self, reply: &[u8]) {
        assert_eq!(self.held_end, self.bytes.len(), "a reply is incoming");
        self.bytes.extend_from_slice(reply);
        self.held_end += reply.len();
        match self.held.back_mut() {
            Some(last) => last.len += reply.len(),
            None => self.released_end += reply.len(),
        }
    }

    /// Releases the pieces that may leave, and returns all bytes that may be written to the client.
    pub fn release(&mut self, released: &Released, early: &impl EarlyRelease) -> &[u8] {
        while let Some(piece) = self.held.front()
            && piece.may_leave(released, early)
        {
            self.invalidations -= usize::from(piece.kind.invalidates.is_some());
            self.released_end += piece.len;
            self.held.pop_front();
        }
        &self.bytes[..self.released_end]
    }

    /// Records that the client has taken the first `n` released bytes.
    pub fn written(&mut self, n: usize) {
        self.released_end -= n;
        self.held_end -= n;
        self.bytes.advance(n);
    }

    /// Frees an empty buffer that is larger than `bytes_max`.
    pub fn shrink(&mut self, bytes_max: usize) {
        if self.bytes.is_empty() && self.bytes.try_reclaim(bytes_max + 1) {
            self.bytes = BytesMut::new();
        }
    }

    /// Takes all bytes.
    ///
    /// # Panics
    /// When some bytes are not released.
    pub(crate) fn take_released(&mut self) -> BytesMut {
        assert_eq!(self.released_end, self.bytes.len(), "a held reply would leave");
        std::mem::take(self).bytes
    }

    /// Whether an invalidation is held.
    pub(crate) fn has_invalidations(&self) -> bool {
        self.invalidations > 0
    }

    /// Whether `released` would let all invalidations leave. Also returns true if the client has not read its released bytes, because the
    /// client itself then delays the invalidations.
    pub(super) fn would_deliver_invalidations(&self, released: &Released, early: &impl EarlyRelease) -> bool {
        let mut still_held = self
            .held
            .iter()
            .skip_while(|piece| piece.may_leave(released, early));
        self.released_end > 0 || still_held.all(|piece| piece.kind.invalidates.is_none())
    }

    /// Returns when the oldest waiting bytes were received.
    pub(crate) fn held_since(&self) -> Option<BootTime> {
        self.held
            .front()
            .map(|piece| piece.received)
            .or(self.incoming_since)
    }

    /// Whether some bytes are not released.
    pub(crate) fn has_held(&self) -> bool {
        self.released_end < self.bytes.len()
    }

    /// Whether some released bytes still wait to be written to the client.
    pub(crate) fn has_unread(&self) -> bool {
        self.released_end > 0
    }

    /// Returns the number of held pieces.
    pub fn pieces(&self) -> usize {
        self.held.len()
    }

    /// Returns the number of bytes that were not written.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether everything was written.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }
}

#[cfg(test)]
pub(crate) mod tests;

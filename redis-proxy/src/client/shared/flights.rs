//! Tracks the commands in flight on a shared connection, and matches each reply to its client.
//!
//! A server answers the commands of one connection in order, with one reply each. Only commands that follow this rule may be sent here
//! ([`super::plain`]). They go out in *pipeline batches*. Each batch ends with a *barrier* on the same connection. The barrier's reply
//! gives the offset that must be committed before this connection's [`Gate`] releases the batch. This module decides nothing about release,
//! and must not know a socket, a client or a clock.
//!
//! **If a server sent one reply too many**, every later reply would go to the wrong client. So a barrier here is two commands: `ECHO` of
//! the batch's number, and `INFO`. The gate gets a barrier offset only if both replies are in their places, which is impossible after such
//! a shift. An error in their place releases nothing, but is allowed, since a busy server refuses barriers. Any other reply ends the
//! connection, and the replies since the last barrier are discarded ([`Flights::distrust`]).

use crate::hold::{
    Answered, Asked, BatchId, FenceWentBack, Gate, Horizon, Outbox, ReadKeys, Released, ReplyKind, Round,
    Ticket, is_certain_refusal,
};
use crate::session::Mark;
use crate::upstream::fence::FENCE;
use bytes::{Bytes, BytesMut};
use redoubt_env::planted;
use redoubt_resp::info::{FenceAnswer, fence_of};
use redoubt_resp::reply::{ReplyError, ReplyScanner, Value, parse_frame};
use redoubt_resp::stream::encode_command;
use redoubt_types::{BootTime, Offset};
use std::collections::VecDeque;

/// The longest reply to a barrier. `INFO replication` has about 600 bytes, and a line for each replica.
const FENCE_BYTES_MAX: usize = 1024 * 1024;

/// Identifies a client by its key and a unique id, since keys are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    /// The client's index in the worker.
    pub(super) key: usize,
    /// A number that no other client ever has.
    pub(super) id: u64,
}

/// The server's next reply.
#[derive(Debug)]
enum Expected {
    /// A client's reply, and the bytes that replace it, if any.
    Reply(Sent, Option<Bytes>),
    /// The reply to the `ECHO` that ends a batch.
    Number(BatchId),
    /// The reply to the batch's `INFO`. The mark records how much had been forwarded when the `INFO` was sent.
    Fence(BatchId, Mark),
}

/// A client's command that was sent.
#[derive(Clone, Copy, Debug)]
struct Sent {
    slot: Slot,
    ticket: Ticket,
    asked: Asked,
    /// The keys that the command reads, if its reply shows nothing else.
    reads: Option<ReadKeys>,
}

/// An item that was received.
#[derive(Debug)]
pub(super) enum Arrived<'a> {
    /// A piece of a client's reply.
    Reply(Piece<'a>),
    /// The reply to this batch's barrier. The mark records how much had been forwarded when the barrier was sent.
    Fence(BatchId, Value, Mark),
}

/// A piece of a client's reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece<'a> {
    sent: &'a Sent,
    received: BootTime,
    /// The piece's bytes.
    pub(super) bytes: &'a [u8],
    /// Whether they complete the reply.
    pub(super) ends: bool,
}

impl Piece<'_> {
    /// Returns the client that the reply belongs to.
    pub(super) fn slot(&self) -> Slot {
        self.sent.slot
    }

    /// Adds the piece to its client's outbox, and holds the reply once it is complete.
    pub(super) fn put_in(&self, outbox: &mut Outbox) {
        outbox.receive(self.bytes, self.received);
        if !self.ends {
            return;
        }
        let (sent, answer) = (self.sent, outbox.incoming());
        let kind = ReplyKind {
            answered: Answered {
                // A shared connection carries no MULTI.
                reveals_nothing: sent.asked == Asked::NoData || is_certain_refusal(sent.asked, answer),
                changes: true,
            },
            reads: sent.reads,
            invalidates: None,
        };
        outbox.hold(answer.len(), sent.ticket, kind, self.received);
    }
}

/// Why a connection's replies can no longer be matched to its commands.
#[derive(Debug, thiserror::Error)]
pub(super) enum OutOfStep {
    /// The bytes are not valid replies.
    #[error(transparent)]
    Malformed(#[from] ReplyError),
    /// A reply arrived that no command asked for.
    #[error("the server answers what nobody asked")]
    Unasked,
    /// The reply in a barrier's place can't belong to the barrier.
    #[error("a fence was answered with what is neither a fence nor an error")]
    NoFence,
}

/// The pipeline batches of one shared connection, with their expected replies and their gate.
#[derive(Debug)]
pub(super) struct Flights {
    scanner: ReplyScanner,
    expected: VecDeque<Expected>,
    /// The bytes so far of a reply to the proxy's own command.
    own: BytesMut,
    /// The error reply to the last `ECHO`, until the reply to its `INFO` has come.
    refused: Option<Value>,
    gate: Gate,
    /// The clients that got replies in unreleased batches, oldest first.
    waiting: VecDeque<(Ticket, Slot)>,
    /// The clients in `waiting` whose reads may turn out to be clean, that is, to touch no key with an uncommitted write.
    reading: VecDeque<(Ticket, Slot)>,
    /// The number of unanswered barriers.
    fences_out: usize,
    /// The number of barriers that were answered, or lost with their connection.
    landed: u64,
}

impl Flights {
    /// Creates an empty pipeline, starting from the session's current release point.
    pub(super) fn new(horizon: Horizon) -> Self {
        Flights {
            scanner: ReplyScanner::new(),
            expected: VecDeque::new(),
            own: BytesMut::new(),
            refused: None,
            gate: Gate::before(horizon),
            waiting: VecDeque::new(),
            reading: VecDeque::new(),
            fences_out: 0,
            landed: 0,
        }
    }

    /// Records that a command of `slot` is sent next. `instead`, if given, replaces its reply.
    pub(super) fn send(&mut self, slot: Slot, instead: Option<Bytes>) {
        let asked = if instead.is_some() {
            Asked::NoData
        } else {
            Asked::Command
        };
        self.expect(slot, instead, None, asked);
    }

    /// Records that a script of `slot` is sent next. A script can return any reply.
    pub(super) fn send_script(&mut self, slot: Slot) {
        self.expect(slot, None, None, Asked::Anything);
    }

    /// Records that a read of `slot` is sent next, whose reply shows only `keys`.
    pub(super) fn send_read(&mut self, slot: Slot, keys: ReadKeys) {
        self.expect(slot, None, Some(keys), Asked::Command);
    }

    fn expect(&mut self, slot: Slot, instead: Option<Bytes>, reads: Option<ReadKeys>, asked: Asked) {
        let sent = Sent {
            slot,
            ticket: self.gate.join(),
            asked,
            reads,
        };
        self.expected.push_back(Expected::Reply(sent, instead));
    }

    /// Ends the batch, and appends the commands of its barrier to `output`. An empty batch serves to repeat the barrier for earlier
    /// batches.
    pub(super) fn seal(&mut self, asked: Mark, output: &mut BytesMut) -> BatchId {
        let id = self.gate.seal_now();
        encode_command(&[b"ECHO", number_of(id).as_bytes()], output);
        encode_command(FENCE, output);
        self.expected.push_back(Expected::Number(id));
        self.expected.push_back(Expected::Fence(id, asked));
        self.fences_out += 1;
        id
    }

    /// Returns the number of batches in flight, whose barriers are unanswered.
    pub(super) fn in_the_air(&self) -> usize {
        self.fences_out
    }

    /// Returns the number of completed batches.
    pub(super) fn landed(&self) -> u64 {
        self.landed
    }

    /// Whether a completed batch has no barrier offset.
    pub(super) fn wants_fence(&self) -> bool {
        self.gate.fenced_end().get() < self.landed
    }

    /// Processes the server's bytes, which were received by `now`.
    ///
    /// # Errors
    /// When the replies can't be matched to commands. Earlier replies that have no barrier offset can't be trusted then either.
    pub(super) fn received(
        &mut self,
        mut bytes: &[u8],
        now: BootTime,
        mut on: impl FnMut(Arrived<'_>),
    ) -> Result<(), OutOfStep> {
        while !bytes.is_empty() {
            let frame = self.scanner.next_frame(bytes)?;
            let (piece, rest) = bytes.split_at(frame.map_or(bytes.len(), |f| f.end));
            bytes = rest;
            let ends = frame.is_some();
            if frame.is_some_and(|f| f.is_push()) {
                // A push answers no command, and no shared client asks for pushes.
                return Err(OutOfStep::Unasked);
            }
            match self.expected.front() {
                Some(Expected::Reply(sent, instead)) => {
                    let waits = (sent.ticket, sent.slot);
                    if self.waiting.back() != Some(&waits) {
                        self.waiting.push_back(waits);
                    }
                    if sent.reads.is_some() && self.reading.back() != Some(&waits) {
                        self.reading.push_back(waits);
                    }
                    let piece = Piece {
                        sent,
                        received: now,
                        bytes: instead.as_deref().unwrap_or(piece),
                        ends,
                    };
                    if ends || instead.is_none() {
                        on(Arrived::Reply(piece));
                    }
                    if ends {
                        self.expected.pop_front();
                    }
                }
                Some(Expected::Number(id)) => {
                    let id = *id;
                    if let Some(value) = self.own_answer(piece, ends)? {
                        self.expected.pop_front();
                        if value.as_error().is_some() {
                            self.refused = Some(value);
                        } else if value.as_bytes() != Some(number_of(id).as_bytes())
                            && !planted::on("out_of_step_goes_on")
                        {
                            return Err(OutOfStep::NoFence);
                        }
                    }
                }
                Some(Expected::Fence(id, asked)) => {
                    let (id, asked) = (*id, *asked);
                    if let Some(value) = self.own_answer(piece, ends)? {
                        let can_be_one =
                            value.as_error().is_some() || fence_of(&value) != FenceAnswer::Malformed;
                        if !can_be_one && !planted::on("out_of_step_goes_on") {
                            return Err(OutOfStep::NoFence);
                        }
                        self.expected.pop_front();
                        self.fences_out -= 1;
                        self.landed += 1;
                        let value = self.refused.take().unwrap_or(value);
                        on(Arrived::Fence(id, value, asked));
                    }
                }
                None => return Err(OutOfStep::Unasked),
            }
        }
        Ok(())
    }

    /// Adds `piece` to the reply to the proxy's own command, and returns that reply once it is complete.
    fn own_answer(&mut self, piece: &[u8], ends: bool) -> Result<Option<Value>, OutOfStep> {
        self.own.extend_from_slice(piece);
        if self.own.len() > FENCE_BYTES_MAX {
            return Err(OutOfStep::NoFence);
        }
        if !ends {
            return Ok(None);
        }
        let parsed = parse_frame(&self.own.split())?;
        let (value, _) = parsed.ok_or(ReplyError::BadContent)?;
        Ok(Some(value))
    }

    /// Passes the barrier of batch `id` to the gate: see [`Gate::fenced`].
    pub(super) fn fenced(
        &mut self,
        id: BatchId,
        point: Offset,
        at: BootTime,
        round: Round,
    ) -> Result<(), FenceWentBack> {
        self.gate.fenced(id, point, at, round)
    }

    /// Passes the session's progress to the gate: see [`Gate::follow`].
    pub(super) fn follow(&mut self, horizon: Horizon, indexed_end: Offset, heard: Round) {
        self.gate.follow(horizon, indexed_end, heard);
    }

    /// Returns how far the gate has released replies.
    pub(super) fn released(&self) -> Released {
        self.gate.released()
    }

    /// Takes the next client for which the gate has released something.
    pub(super) fn next_released(&mut self) -> Option<Slot> {
        let released = self.released();
        let (ticket, _) = *self.waiting.front()?;
        if released.all(ticket) {
            while self.reading.front().is_some_and(|(read, _)| *read <= ticket) {
                self.reading.pop_front();
            }
            return self.waiting.pop_front().map(|(_, slot)| slot);
        }
        self.reading
            .front()
            .filter(|(read, _)| released.clean_reads(*read))?;
        self.reading.pop_front().map(|(_, slot)| slot)
    }

    /// Whether a batch with replies is not released.
    pub(super) fn is_holding(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether reads wait for the stream to be captured.
    pub(super) fn wants_index(&self) -> bool {
        self.reading
            .front()
            .is_some_and(|(read, _)| read.batch() < self.gate.fenced_end())
    }

    /// Returns the clients that wait for batch `id` or an earlier one.
    pub(super) fn slots_until(&self, id: BatchId) -> Vec<Slot> {
        let until = self.waiting.iter().take_while(|(ticket, _)| ticket.batch() <= id);
        until.map(|(_, slot)| *slot).collect()
    }

    /// Handles a connection that is out of step. Returns the clients that got replies since the last barrier. The caller MUST drop them.
    pub(super) fn distrust(&mut self) -> Vec<Slot> {
        let is_fenced = |(ticket, _): &(Ticket, Slot)| ticket.batch() < self.gate.fenced_end();
        self.reading.retain(is_fenced);
        let fenced = self.waiting.partition_point(is_fenced);
        self.waiting.drain(fenced..).map(|(_, slot)| slot).collect()
    }

    /// Records that the connection is gone, so no more replies arrive. The received replies still wait for a barrier, which another
    /// connection to the same process may provide.
    pub(super) fn cut(&mut self) {
        self.scanner = ReplyScanner::new();
        self.expected.clear();
        self.own.clear();
        self.refused = None;
        self.landed += std::mem::take(&mut self.fences_out) as u64;
    }
}

/// Returns the argument of a batch's `ECHO`. It ends with the word that hides it from MONITOR.
fn number_of(id: BatchId) -> String {
    format!("{} redoubt", id.get())
}

#[cfg(test)]
pub(super) mod tests;

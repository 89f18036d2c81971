//! The commands that are under way on a shared connection, and whose each answer is.
//!
//! A server answers the commands of one connection in order, with one answer each. Only commands that keep to this may be sent
//! here ([`super::plain`]). They go out in *flights*. A flight is one batch of this connection's [`Gate`], and its fence follows
//! it on the same connection. This module decides nothing about release, and must not know a socket, a client or a clock.
//!
//! **If a server sent one answer too many**, every later answer would go to the wrong client. So a fence is two commands: `ECHO` of
//! the flight's number, and `INFO`. The gate gets a fence point only if both were answered in their places, which no shift
//! of the answers can achieve. An error in their place releases nothing, since a busy server refuses fences. Any other answer
//! ends the connection, and nobody gets what came since the last fence ([`Flights::distrust`]).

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

/// An answer to our own fence at most, bytes; `INFO replication` has about 600 and a line for each replica.
const FENCE_BYTES_MAX: usize = 1024 * 1024;

/// A client's place: its key, and a number of its own, since keys are used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot {
    /// Where the worker keeps it.
    pub(super) key: usize,
    /// No other client ever has it.
    pub(super) id: u64,
}

/// What the server's next answer is.
#[derive(Debug)]
enum Expected {
    /// A client's, and the bytes that replace it, if any.
    Reply(Sent, Option<Bytes>),
    /// That of the `ECHO` behind a flight.
    Number(BatchId),
    /// The fence behind it, and what had been passed on when it was asked for.
    Fence(BatchId, Mark),
}

/// A client's command that was sent.
#[derive(Clone, Copy, Debug)]
struct Sent {
    slot: Slot,
    ticket: Ticket,
    asked: Asked,
    /// It shows these keys and nothing else.
    reads: Option<ReadKeys>,
}

/// What was received.
#[derive(Debug)]
pub(super) enum Arrived<'a> {
    /// A piece of an answer.
    Reply(Piece<'a>),
    /// The answer to this flight's fence, and what had been passed on when it was asked for.
    Fence(BatchId, Value, Mark),
}

/// A piece of an answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece<'a> {
    sent: &'a Sent,
    received: BootTime,
    /// Its bytes.
    pub(super) bytes: &'a [u8],
    /// Whether the answer ends with them.
    pub(super) ends: bool,
}

impl Piece<'_> {
    /// Whose it is.
    pub(super) fn slot(&self) -> Slot {
        self.sent.slot
    }

    /// Adds it to its client's outbox, and holds the answer once that is whole.
    pub(super) fn put_in(&self, outbox: &mut Outbox) {
        outbox.receive(self.bytes, self.received);
        if !self.ends {
            return;
        }
        let (sent, answer) = (self.sent, outbox.incoming());
        let kind = ReplyKind {
            answered: Answered {
                // There are no transactions here.
                reveals_nothing: sent.asked == Asked::NoData || is_certain_refusal(sent.asked, answer),
                changes: true,
            },
            reads: sent.reads,
            invalidates: None,
        };
        outbox.hold(answer.len(), sent.ticket, kind, self.received);
    }
}

/// Why a connection's answers can't be told apart any more.
#[derive(Debug, thiserror::Error)]
pub(super) enum OutOfStep {
    /// They are no answers.
    #[error(transparent)]
    Malformed(#[from] ReplyError),
    /// One more than was asked for.
    #[error("the server answers what nobody asked")]
    Unasked,
    /// What stood in a fence's place can't be its answer.
    #[error("a fence was answered with what is neither a fence nor an error")]
    NoFence,
}

/// The state of one shared connection. See the module.
#[derive(Debug)]
pub(super) struct Flights {
    scanner: ReplyScanner,
    expected: VecDeque<Expected>,
    /// What has come of an answer to our own.
    own: BytesMut,
    /// The error in the place of the last number, until the fence behind it has come.
    refused: Option<Value>,
    gate: Gate,
    /// The clients that got answers in flights which are not released, oldest first.
    waiting: VecDeque<(Ticket, Slot)>,
    /// Those of them whose reads may turn out to be clean.
    reading: VecDeque<(Ticket, Slot)>,
    /// Fences that are not answered.
    fences_out: usize,
    /// Fences that were answered, or lost with their connection.
    landed: u64,
}

impl Flights {
    /// No flights yet, in a session with this horizon.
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

    /// A command of `slot` follows what was sent. `instead` stands in the place of its answer, if any.
    pub(super) fn send(&mut self, slot: Slot, instead: Option<Bytes>) {
        let asked = if instead.is_some() {
            Asked::NoData
        } else {
            Asked::Command
        };
        self.expect(slot, instead, None, asked);
    }

    /// A command of `slot` follows that may be answered with anything: it runs a script.
    pub(super) fn send_script(&mut self, slot: Slot) {
        self.expect(slot, None, None, Asked::Anything);
    }

    /// A command of `slot` that reads these keys, and shows nothing else, follows what was sent.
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

    /// Ends the flight: the commands of its fence, which follow what was sent, are put behind `output`. One without other
    /// commands asks again for those before it.
    pub(super) fn seal(&mut self, asked: Mark, output: &mut BytesMut) -> BatchId {
        let id = self.gate.seal_now();
        encode_command(&[b"ECHO", number_of(id).as_bytes()], output);
        encode_command(FENCE, output);
        self.expected.push_back(Expected::Number(id));
        self.expected.push_back(Expected::Fence(id, asked));
        self.fences_out += 1;
        id
    }

    /// Fences that are not answered: flights in the air.
    pub(super) fn in_the_air(&self) -> usize {
        self.fences_out
    }

    /// How many flights are no longer in the air.
    pub(super) fn landed(&self) -> u64 {
        self.landed
    }

    /// Whether a flight has landed and has no fence point.
    pub(super) fn wants_fence(&self) -> bool {
        self.gate.fenced_end().get() < self.landed
    }

    /// Takes what the server sent, received by `now`.
    ///
    /// # Errors
    /// When it can't be told whose they are: what of the last flights has no fence point is not to be trusted either.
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
                // It answers nothing, and nobody who could be meant shares a connection.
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

    /// The answer to a command of our own, of which `piece` has come, once it has come to its end.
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

    /// Passes the fence of flight `id` to the gate: see [`Gate::fenced`].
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

    /// What the gate has released.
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

    /// Whether a flight with answers is not released.
    pub(super) fn is_holding(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether reads wait for the stream to be captured.
    pub(super) fn wants_index(&self) -> bool {
        self.reading
            .front()
            .is_some_and(|(read, _)| read.batch() < self.gate.fenced_end())
    }

    /// The clients that wait for flight `id` or an earlier one.
    pub(super) fn slots_until(&self, id: BatchId) -> Vec<Slot> {
        let until = self.waiting.iter().take_while(|(ticket, _)| ticket.batch() <= id);
        until.map(|(_, slot)| *slot).collect()
    }

    /// The connection is out of step. Returns the clients that got answers since the last fence: the caller MUST drop them.
    pub(super) fn distrust(&mut self) -> Vec<Slot> {
        let is_fenced = |(ticket, _): &(Ticket, Slot)| ticket.batch() < self.gate.fenced_end();
        self.reading.retain(is_fenced);
        let fenced = self.waiting.partition_point(is_fenced);
        self.waiting.drain(fenced..).map(|(_, slot)| slot).collect()
    }

    /// The connection is gone: nothing more arrives of what was sent. What was received still waits for a fence, which
    /// another connection to the same process may give.
    pub(super) fn cut(&mut self) {
        self.scanner = ReplyScanner::new();
        self.expected.clear();
        self.own.clear();
        self.refused = None;
        self.landed += std::mem::take(&mut self.fences_out) as u64;
    }
}

/// What `ECHO` says of a flight. It ends with the word by which MONITOR leaves it out.
fn number_of(id: BatchId) -> String {
    format!("{} redoubt", id.get())
}

#[cfg(test)]
pub(super) mod tests;

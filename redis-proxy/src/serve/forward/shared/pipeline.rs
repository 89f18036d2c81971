//! Tracks the commands in flight on a shared connection, and matches each reply to its client.
//!
//! The commands are sent in *pipeline batches*. Each batch ends with a [receipt](crate::protocol::receipt) and a *barrier* on the same
//! connection. The barrier's reply gives the *barrier offset*, which must be committed before this connection's [`Gate`] releases the batch.
//! This module does not decide when replies are released. It must not do I/O, access a client or read a clock.
//!
//! ```text
//! GET a   SET b 1   receipt   EVAL …   receipt   EVAL …   receipt   INFO
//! ```
//!
//! **A client's reply stays incoming until the next receipt has come at its place** (H37). If the server sends too few or too many replies,
//! the clients between two receipts must be closed, and the connection goes on behind the second one. So a script closes only its own client.
//!
//! An error at the place of a receipt proves nothing. A busy server refuses `ECHO`, but a script can imitate that. So the proxy then asks
//! for a receipt that no server refuses, and the replies wait for that one.

use crate::protocol::receipt::{Form, Receipts};
use crate::session::Mark;
use crate::session::hold::{
    BatchId, Gate, Outbox, ReadKeys, ReleasePoint, Released, ReplyClass, ReplyKind, RequestKind, Ticket,
    is_certain_refusal,
};
use crate::session::upstream::BARRIER;
use bytes::{Bytes, BytesMut};
use redoubt_env::planted;
use redoubt_resp::info::{BarrierReply, classify_barrier_reply};
use redoubt_resp::reply::{ReplyScanner, Value, parse_frame};
use redoubt_resp::stream::encode_command;
use redoubt_types::BootTime;
use std::collections::VecDeque;

/// The longest reply to a barrier. `INFO replication` has about 600 bytes, and a line for each replica.
const BARRIER_BYTES_MAX: usize = 1024 * 1024;

/// Identifies a client. The `key` alone is not enough, because a later client may reuse it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClientKey {
    /// The client's index in the worker.
    pub(super) key: usize,
    /// A number that no other client ever has.
    pub(super) id: u64,
}

/// A command that was sent, and whose reply is not proven.
#[derive(Debug)]
enum Expected {
    /// A client's command. If bytes are given, the client receives those bytes instead of the server's reply.
    Reply(Sent, Option<Bytes>),
    /// The command for the receipt with this number.
    Receipt(u64),
    /// A batch's `INFO`, with its reply once that has arrived. The mark records how many request bytes the proxy had forwarded to the
    /// server before it sent the `INFO`.
    Barrier(BatchId, Mark, Option<Value>),
}

/// A client's command that was sent.
#[derive(Clone, Copy, Debug)]
struct Sent {
    slot: ClientKey,
    ticket: Ticket,
    kind: RequestKind,
    /// The keys that the command reads. `None` if the reply may depend on anything other than those keys.
    reads: Option<ReadKeys>,
    /// The number of bytes that the client has got for it.
    len: usize,
}

/// An item that was received.
#[derive(Debug)]
pub(super) enum Received<'a> {
    Client(ClientKey, ClientEvent<'a>),
    /// The proven reply to this batch's barrier. The mark records how many request bytes the proxy had forwarded to the server before it
    /// sent the barrier.
    Barrier(BatchId, Value, Mark),
}

/// A change of one client's incoming bytes.
#[derive(Debug)]
pub(super) enum ClientEvent<'a> {
    /// These bytes seem to be a piece of the client's next reply. The flag says whether they end it.
    Piece(&'a [u8], bool),
    /// The oldest incoming reply is the client's own.
    Proven(ProvenReply),
    /// The incoming bytes belong to another client. The client's own replies are still to come.
    Retracted,
    /// Nobody can tell the client's replies from the others. The client MUST be dropped.
    Miscounted,
}

/// A reply that a receipt has proven.
#[derive(Debug)]
pub(super) struct ProvenReply(Sent);

impl ProvenReply {
    /// Holds the reply, with which the incoming bytes of its client's `outbox` begin.
    pub(super) fn hold_in(self, outbox: &mut Outbox, now: BootTime) {
        let ProvenReply(sent) = self;
        let reply = &outbox.incoming()[..sent.len];
        let kind = ReplyKind {
            answered: ReplyClass {
                reveals_nothing: match sent.kind {
                    RequestKind::NoData | RequestKind::Multi => true,
                    // The replies of executed commands come inside an array.
                    RequestKind::Exec => reply.starts_with(b"-"),
                    RequestKind::Command if reply == b"+QUEUED\r\n" => true,
                    kind => is_certain_refusal(kind, reply),
                },
                changes: true,
            },
            reads: sent.reads,
            ..ReplyKind::ANYTHING
        };
        outbox.hold(sent.len, sent.ticket, kind, now);
    }
}

/// How well the replies since the last receipt match their commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Matching {
    Plausible,
    /// An error has come at the place of a receipt.
    Doubtful,
    /// They don't match. The bytes up to the next receipt are skipped.
    Lost,
}

/// The pipeline batches of one shared connection, with their expected replies and their gate.
#[derive(Debug)]
pub(super) struct Pipeline {
    scanner: ReplyScanner,
    receipts: Receipts,
    expected: VecDeque<Expected>,
    /// How many of `expected` have a whole frame.
    answered: usize,
    matching: Matching,
    /// The awaited receipt that the server can't refuse.
    certain_receipt: Option<u64>,
    /// The bytes received so far of the reply to one of the proxy's own commands.
    own_reply: BytesMut,
    /// The error at the place of the last receipt. It stands for the reply to that batch's barrier.
    refused: Option<Value>,
    /// The worker gives the gate the barrier offsets and the session's progress. Only the pipeline joins and seals its batches.
    pub(super) gate: Gate,
    /// The clients that got replies in unreleased batches, oldest first.
    waiting: VecDeque<(Ticket, ClientKey)>,
    /// The clients in `waiting` whose reads may turn out to be clean. A read is clean if none of its keys has an uncommitted write.
    reading: VecDeque<(Ticket, ClientKey)>,
    /// The number of unanswered barriers.
    barriers_in_flight: usize,
    /// The number of barriers that were answered, or lost with their connection.
    completed_batches: u64,
}

impl Pipeline {
    /// Creates an empty pipeline, starting from the session's current release point. `key` MUST be random and secret.
    pub(super) fn new(release_point: ReleasePoint, key: [u8; 16]) -> Self {
        Pipeline {
            scanner: ReplyScanner::new(),
            receipts: Receipts::new(key),
            expected: VecDeque::new(),
            answered: 0,
            matching: Matching::Plausible,
            certain_receipt: None,
            own_reply: BytesMut::new(),
            refused: None,
            gate: Gate::before(release_point),
            waiting: VecDeque::new(),
            reading: VecDeque::new(),
            barriers_in_flight: 0,
            completed_batches: 0,
        }
    }

    /// Records that a command from the client `slot` is sent next. If `replacement` is given, the client receives it instead of the
    /// server's reply.
    pub(super) fn send(&mut self, slot: ClientKey, replacement: Option<Bytes>) {
        let kind = if replacement.is_some() {
            RequestKind::NoData
        } else {
            RequestKind::Command
        };
        self.expect(slot, replacement, None, kind);
    }

    /// Records that a script from the client `slot` is sent next. A script can return any reply.
    pub(super) fn send_script(&mut self, slot: ClientKey) {
        self.expect(slot, None, None, RequestKind::Anything);
    }

    /// Records that a read from the client `slot` is sent next. The read's reply depends only on `keys`.
    pub(super) fn send_read(&mut self, slot: ClientKey, keys: ReadKeys) {
        self.expect(slot, None, Some(keys), RequestKind::Command);
    }

    /// Records that `MULTI`, this many `queued` commands and `EXEC` from the client `slot` are sent next. None of them runs a script.
    pub(super) fn send_transaction(&mut self, slot: ClientKey, queued: usize) {
        self.expect(slot, None, None, RequestKind::Multi);
        (0..queued).for_each(|_| self.send(slot, None));
        self.expect(slot, None, None, RequestKind::Exec);
    }

    fn expect(
        &mut self,
        slot: ClientKey,
        replacement: Option<Bytes>,
        reads: Option<ReadKeys>,
        kind: RequestKind,
    ) {
        let sent = Sent {
            slot,
            ticket: self.gate.join(),
            kind,
            reads,
            len: 0,
        };
        self.expected.push_back(Expected::Reply(sent, replacement));
    }

    /// Appends the command for a receipt to `output`, if the last command is a client's.
    pub(super) fn ask_for_receipt(&mut self, output: &mut BytesMut) {
        if matches!(self.expected.back(), Some(Expected::Reply(..))) {
            self.ask(Form::Echo, output);
        }
    }

    /// Appends the command for a receipt that no server refuses, if the replies need one. Call it after [`Pipeline::received`].
    pub(super) fn resolve_doubt(&mut self, output: &mut BytesMut) {
        if self.matching != Matching::Plausible && self.certain_receipt.is_none() {
            self.certain_receipt = Some(self.ask(Form::Unknown, output));
        }
    }

    fn ask(&mut self, form: Form, output: &mut BytesMut) -> u64 {
        let number = self.receipts.ask(form, output);
        self.expected.push_back(Expected::Receipt(number));
        number
    }

    /// Ends the batch, and appends the commands of its barrier to `output`. To retry the barrier for earlier batches, the caller can end an
    /// empty batch.
    pub(super) fn seal(&mut self, mark: Mark, output: &mut BytesMut) -> BatchId {
        let id = self.gate.seal_now();
        self.ask(Form::Echo, output);
        encode_command(BARRIER, output);
        self.expected.push_back(Expected::Barrier(id, mark, None));
        self.barriers_in_flight += 1;
        id
    }

    /// Ends an empty batch whose barrier the caller sends on another connection. No batch may be in flight.
    pub(super) fn seal_for_other_connection(&mut self) -> BatchId {
        self.completed_batches += 1;
        self.gate.seal_now()
    }

    /// Returns the number of batches in flight, whose barriers are unanswered.
    pub(super) fn batches_in_flight(&self) -> usize {
        self.barriers_in_flight
    }

    /// Returns the number of completed batches.
    pub(super) fn completed_batches(&self) -> u64 {
        self.completed_batches
    }

    /// Whether another barrier is needed. That is the case if a batch's barrier was refused or lost, so that the batch has no barrier
    /// offset.
    pub(super) fn wants_barrier(&self) -> bool {
        self.gate.barrier_end().get() < self.completed_batches
    }

    /// Processes the server's bytes.
    pub(super) fn received(&mut self, mut bytes: &[u8], mut on_item: impl FnMut(Received<'_>)) {
        while !bytes.is_empty() {
            let receipt = self.receipts.find(bytes);
            let part;
            (part, bytes) = bytes.split_at(receipt.map_or(bytes.len(), |receipt| receipt.end));
            let number = receipt.map(|receipt| receipt.number);
            let is_in_place = self.match_frames(part, number, &mut on_item);
            if let Some(number) = number {
                self.on_receipt(number, is_in_place, &mut on_item);
            }
        }
    }

    /// Gives each frame to the next command. Returns whether `bytes` end with this `receipt`, at its place.
    fn match_frames(
        &mut self,
        mut bytes: &[u8],
        receipt: Option<u64>,
        on_item: &mut impl FnMut(Received<'_>),
    ) -> bool {
        while !bytes.is_empty() && self.matching != Matching::Lost {
            // No client of a shared connection asks for pushes.
            let frame = self
                .scanner
                .next_frame(bytes)
                .ok()
                .filter(|frame| !frame.is_some_and(|it| it.is_push()));
            let (Some(frame), Some(expected)) = (frame, self.expected.get_mut(self.answered)) else {
                self.matching = Matching::Lost;
                break;
            };
            let (piece, ends) = (
                &bytes[..frame.map_or(bytes.len(), |frame| frame.end)],
                frame.is_some(),
            );
            bytes = &bytes[piece.len()..];
            match expected {
                Expected::Reply(sent, replacement) => {
                    if ends || replacement.is_none() {
                        let piece = replacement.as_deref().unwrap_or(piece);
                        sent.len += piece.len();
                        on_item(Received::Client(sent.slot, ClientEvent::Piece(piece, ends)));
                    }
                    self.answered += usize::from(ends);
                }
                Expected::Receipt(number) if ends && bytes.is_empty() && receipt == Some(*number) => {
                    return true;
                }
                Expected::Receipt(_) | Expected::Barrier(..) => {
                    if self.take_own_reply(piece, ends, on_item).is_none() {
                        self.matching = Matching::Lost;
                    }
                }
            }
        }
        false
    }

    /// Takes a piece of the reply to a barrier, or of a refusal of a receipt. Returns `None` if it is neither.
    fn take_own_reply(
        &mut self,
        piece: &[u8],
        ends: bool,
        on_item: &mut impl FnMut(Received<'_>),
    ) -> Option<()> {
        self.own_reply.extend_from_slice(piece);
        if !ends {
            return (self.own_reply.len() <= BARRIER_BYTES_MAX).then_some(());
        }
        let (value, _) = parse_frame(&self.own_reply.split()).ok()??;
        let is_error = value.as_error().is_some();
        match &mut self.expected[self.answered] {
            Expected::Barrier(.., reply)
                if is_error || classify_barrier_reply(&value) != BarrierReply::Malformed =>
            {
                *reply = Some(self.refused.take().unwrap_or(value));
            }
            Expected::Receipt(_) if is_error => {
                self.refused = Some(value);
                self.matching = Matching::Doubtful;
            }
            _ => return None,
        }
        self.answered += 1;
        if self.answered == 1 && self.matching == Matching::Plausible {
            // The barrier follows its receipt directly.
            self.settle(1, true, on_item);
        }
        Some(())
    }

    /// Settles all commands up to the receipt with this `number`.
    fn on_receipt(&mut self, number: u64, is_in_place: bool, on_item: &mut impl FnMut(Received<'_>)) {
        let is_receipt = |expected: &Expected| matches!(expected, Expected::Receipt(it) if *it == number);
        let count = self.expected.iter().position(is_receipt).map_or(0, |at| at + 1);
        for expected in self.expected.iter_mut().take(self.answered + 1).skip(count) {
            match expected {
                Expected::Reply(sent, _) => {
                    sent.len = 0;
                    on_item(Received::Client(sent.slot, ClientEvent::Retracted));
                }
                Expected::Barrier(.., reply) => *reply = None,
                Expected::Receipt(_) => {}
            }
        }
        self.settle(count, is_in_place || planted::on("out_of_step_goes_on"), on_item);
        self.certain_receipt.take_if(|certain| *certain <= number);
    }

    /// Reports the outcome of the first `count` commands. The next frame belongs to the command after them.
    fn settle(&mut self, count: usize, are_proven: bool, on_item: &mut impl FnMut(Received<'_>)) {
        for expected in self.expected.drain(..count) {
            match expected {
                Expected::Reply(sent, _) if are_proven => {
                    let waiter = (sent.ticket, sent.slot);
                    if self.waiting.back() != Some(&waiter) {
                        self.waiting.push_back(waiter);
                    }
                    if sent.reads.is_some() && self.reading.back() != Some(&waiter) {
                        self.reading.push_back(waiter);
                    }
                    on_item(Received::Client(
                        sent.slot,
                        ClientEvent::Proven(ProvenReply(sent)),
                    ));
                }
                Expected::Reply(sent, _) => on_item(Received::Client(sent.slot, ClientEvent::Miscounted)),
                Expected::Receipt(_) => {}
                Expected::Barrier(id, mark, reply) => {
                    self.barriers_in_flight -= 1;
                    self.completed_batches += 1;
                    let miscounted =
                        || Value::Error("the server's replies don't match the proxy's commands".into());
                    on_item(Received::Barrier(
                        id,
                        reply.filter(|_| are_proven).unwrap_or_else(miscounted),
                        mark,
                    ));
                }
            }
        }
        self.begin_at_frame();
    }

    fn begin_at_frame(&mut self) {
        self.scanner = ReplyScanner::new();
        self.answered = 0;
        self.matching = Matching::Plausible;
        self.own_reply.clear();
        self.refused = None;
    }

    /// Returns how far the gate has released replies.
    pub(super) fn released(&self) -> Released {
        self.gate.released()
    }

    /// Takes the next client for which the gate has released something.
    pub(super) fn next_released(&mut self) -> Option<ClientKey> {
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

    /// Whether any received reply still waits for its proof or its release.
    pub(super) fn is_holding(&self) -> bool {
        !self.waiting.is_empty() || self.answered > 0 || !self.scanner.at_boundary()
    }

    /// Whether a read has its barrier offset but is still held. Such a read waits until the proxy has captured the replication stream up to
    /// that offset, because only then can the proxy see whether the read is clean.
    pub(super) fn wants_index(&self) -> bool {
        self.reading
            .front()
            .is_some_and(|(read, _)| read.batch() < self.gate.barrier_end())
    }

    /// Returns the clients that wait for batch `id` or an earlier one.
    pub(super) fn slots_until(&self, id: BatchId) -> Vec<ClientKey> {
        let until = self.waiting.iter().take_while(|(ticket, _)| ticket.batch() <= id);
        until.map(|(_, slot)| *slot).collect()
    }

    /// Records that the connection is gone, so no more replies arrive. The proven replies still wait for a barrier, which another
    /// connection to the same process may provide. The caller MUST drop the clients that have other commands.
    pub(super) fn connection_lost(&mut self) {
        self.begin_at_frame();
        self.expected.clear();
        self.certain_receipt = None;
        self.completed_batches += std::mem::take(&mut self.barriers_in_flight) as u64;
    }
}

#[cfg(test)]
pub(crate) mod tests;

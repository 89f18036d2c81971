//! Tracks the commands in flight on a shared connection, and matches each reply to its client.
//!
//! A server answers the commands of one connection in order, with one reply each. Only commands that follow this rule may be sent here
//! ([`super::shareable`]). The commands are sent in *pipeline batches*. Each batch ends with a *barrier* on the same connection. The
//! barrier's reply gives the *barrier offset*, which must be committed before this connection's [`Gate`] releases the batch. This module
//! does not decide when replies are released. It must not do I/O, access a client or read a clock.
//!
//! **If a server sent one reply too many**, every later reply would go to the wrong client. To detect this, a barrier here consists of two
//! commands: `ECHO` with the batch's number, and `INFO`. The gate gets a barrier offset only if both replies arrive at their expected
//! positions. An extra reply would shift both replies, so the gate would get no offset for the batch.
//!
//! An error reply at one of those positions is allowed, because a server that is busy with a script refuses barriers. Such an error
//! releases nothing. Any other unexpected reply ends the connection, and the replies since the last barrier are discarded
//! ([`Pipeline::discard_since_barrier`]).

use crate::session::Mark;
use crate::session::hold::{
    BatchId, Gate, Outbox, ReadKeys, ReleasePoint, Released, ReplyClass, ReplyKind, RequestKind, Ticket,
    is_certain_refusal,
};
use crate::session::upstream::BARRIER;
use bytes::{Bytes, BytesMut};
use redoubt_env::planted;
use redoubt_resp::info::{BarrierReply, classify_barrier_reply};
use redoubt_resp::reply::{ReplyError, ReplyScanner, Value, parse_frame};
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

/// The kind of reply that the server is expected to send next.
#[derive(Debug)]
enum Expected {
    /// The reply to a client's command. If bytes are given, the client receives those bytes instead of the server's reply.
    Reply(Sent, Option<Bytes>),
    /// The reply to the `ECHO` that ends a batch.
    Number(BatchId),
    /// The reply to the batch's `INFO`. The mark records how many request bytes the proxy had forwarded to the server before it sent the
    /// `INFO`.
    Barrier(BatchId, Mark),
}

/// A client's command that was sent.
#[derive(Clone, Copy, Debug)]
struct Sent {
    slot: ClientKey,
    ticket: Ticket,
    kind: RequestKind,
    /// The keys that the command reads. `None` if the reply may depend on anything other than those keys.
    reads: Option<ReadKeys>,
}

/// An item that was received.
#[derive(Debug)]
pub(super) enum Received<'a> {
    /// A piece of a client's reply.
    Reply(Piece<'a>),
    /// The reply to this batch's barrier. The mark records how many request bytes the proxy had forwarded to the server before it sent the
    /// barrier.
    Barrier(BatchId, Value, Mark),
}

/// A piece of a client's reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece<'a> {
    sent: &'a Sent,
    received: BootTime,
    /// The piece's bytes.
    pub(super) bytes: &'a [u8],
    /// Whether this piece is the last piece of the reply.
    pub(super) ends: bool,
}

impl Piece<'_> {
    /// Returns the client that the reply belongs to.
    pub(super) fn slot(&self) -> ClientKey {
        self.sent.slot
    }

    /// Adds the piece to its client's outbox, and holds the reply once it is complete.
    pub(super) fn add_to_outbox(&self, outbox: &mut Outbox) {
        outbox.receive(self.bytes, self.received);
        if !self.ends {
            return;
        }
        let (sent, reply) = (self.sent, outbox.incoming());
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
            invalidates: None,
        };
        outbox.hold(reply.len(), sent.ticket, kind, self.received);
    }
}

/// Why a connection's replies can no longer be matched to its commands.
#[derive(Debug, thiserror::Error)]
pub(super) enum OutOfStep {
    /// The bytes are not valid replies.
    #[error(transparent)]
    Malformed(#[from] ReplyError),
    /// A reply arrived that no command asked for.
    #[error("the server sent an unrequested reply")]
    Unrequested,
    /// The reply at a barrier's position is neither a valid reply to the barrier nor an error.
    #[error("the server's reply to the proxy's own INFO replication is neither INFO text nor an error")]
    NoBarrier,
}

/// The pipeline batches of one shared connection, with their expected replies and their gate.
#[derive(Debug)]
pub(super) struct Pipeline {
    scanner: ReplyScanner,
    expected: VecDeque<Expected>,
    /// The bytes received so far of the reply to a barrier's `ECHO` or `INFO`.
    own_reply: BytesMut,
    /// If a barrier's `ECHO` got an error reply, the error is kept here until the reply to the same barrier's `INFO` arrives.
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
    /// Creates an empty pipeline, starting from the session's current release point.
    pub(super) fn new(release_point: ReleasePoint) -> Self {
        Pipeline {
            scanner: ReplyScanner::new(),
            expected: VecDeque::new(),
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
        };
        self.expected.push_back(Expected::Reply(sent, replacement));
    }

    /// Ends the batch, and appends the commands of its barrier to `output`. To retry the barrier for earlier batches, the caller can end an
    /// empty batch.
    pub(super) fn seal(&mut self, mark: Mark, output: &mut BytesMut) -> BatchId {
        let id = self.gate.seal_now();
        encode_command(&[b"ECHO", echo_argument(id).as_bytes()], output);
        encode_command(BARRIER, output);
        self.expected.push_back(Expected::Number(id));
        self.expected.push_back(Expected::Barrier(id, mark));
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

    /// Processes the server's bytes, which were received no later than `now`.
    ///
    /// # Errors
    /// When the replies can't be matched to commands. In that case, the caller must also distrust the earlier replies that have no barrier
    /// offset yet.
    pub(super) fn received(
        &mut self,
        mut bytes: &[u8],
        now: BootTime,
        mut on_item: impl FnMut(Received<'_>),
    ) -> Result<(), OutOfStep> {
        while !bytes.is_empty() {
            let frame = self.scanner.next_frame(bytes)?;
            let (piece, rest) = bytes.split_at(frame.map_or(bytes.len(), |f| f.end));
            bytes = rest;
            let ends = frame.is_some();
            if frame.is_some_and(|f| f.is_push()) {
                // A RESP3 push message is not the reply to any command, and no client of a shared connection asks for push messages.
                return Err(OutOfStep::Unrequested);
            }
            match self.expected.front() {
                Some(Expected::Reply(sent, replacement)) => {
                    let waiter = (sent.ticket, sent.slot);
                    if self.waiting.back() != Some(&waiter) {
                        self.waiting.push_back(waiter);
                    }
                    if sent.reads.is_some() && self.reading.back() != Some(&waiter) {
                        self.reading.push_back(waiter);
                    }
                    let piece = Piece {
                        sent,
                        received: now,
                        bytes: replacement.as_deref().unwrap_or(piece),
                        ends,
                    };
                    if ends || replacement.is_none() {
                        on_item(Received::Reply(piece));
                    }
                    if ends {
                        self.expected.pop_front();
                    }
                }
                Some(&Expected::Number(id)) => {
                    if let Some(value) = self.collect_own_reply(piece, ends)? {
                        self.expected.pop_front();
                        if value.as_error().is_some() {
                            self.refused = Some(value);
                        } else if value.as_bytes() != Some(echo_argument(id).as_bytes())
                            && !planted::on("out_of_step_goes_on")
                        {
                            return Err(OutOfStep::NoBarrier);
                        }
                    }
                }
                Some(&Expected::Barrier(id, mark)) => {
                    if let Some(value) = self.collect_own_reply(piece, ends)? {
                        let is_barrier_reply = value.as_error().is_some()
                            || classify_barrier_reply(&value) != BarrierReply::Malformed;
                        if !is_barrier_reply && !planted::on("out_of_step_goes_on") {
                            return Err(OutOfStep::NoBarrier);
                        }
                        self.expected.pop_front();
                        self.barriers_in_flight -= 1;
                        self.completed_batches += 1;
                        let value = self.refused.take().unwrap_or(value);
                        on_item(Received::Barrier(id, value, mark));
                    }
                }
                None => return Err(OutOfStep::Unrequested),
            }
        }
        Ok(())
    }

    /// Adds `piece` to the reply to the proxy's own command, and returns that reply once it is complete.
    fn collect_own_reply(&mut self, piece: &[u8], ends: bool) -> Result<Option<Value>, OutOfStep> {
        self.own_reply.extend_from_slice(piece);
        if self.own_reply.len() > BARRIER_BYTES_MAX {
            return Err(OutOfStep::NoBarrier);
        }
        if !ends {
            return Ok(None);
        }
        let parsed = parse_frame(&self.own_reply.split())?;
        let (value, _) = parsed.ok_or(ReplyError::BadContent)?;
        Ok(Some(value))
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

    /// Whether any received reply still waits for its release.
    pub(super) fn is_holding(&self) -> bool {
        !self.waiting.is_empty()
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

    /// Call this after an `OutOfStep` error. Returns the clients that got replies since the last barrier. The caller MUST drop those
    /// clients, because their replies may belong to other clients.
    pub(super) fn discard_since_barrier(&mut self) -> Vec<ClientKey> {
        let has_barrier_offset = |(ticket, _): &(Ticket, ClientKey)| ticket.batch() < self.gate.barrier_end();
        self.reading.retain(has_barrier_offset);
        let trusted_len = self.waiting.partition_point(has_barrier_offset);
        self.waiting.drain(trusted_len..).map(|(_, slot)| slot).collect()
    }

    /// Records that the connection is gone, so no more replies arrive. The received replies still wait for a barrier, which another
    /// connection to the same process may provide.
    pub(super) fn connection_lost(&mut self) {
        self.scanner = ReplyScanner::new();
        self.expected.clear();
        self.own_reply.clear();
        self.refused = None;
        self.completed_batches += std::mem::take(&mut self.barriers_in_flight) as u64;
    }
}

/// Returns the argument of a batch's `ECHO`. The argument ends with the word `redoubt`, which makes the proxy hide the command from
/// MONITOR.
fn echo_argument(id: BatchId) -> String {
    format!("{} redoubt", id.get())
}

#[cfg(test)]
pub(crate) mod tests;

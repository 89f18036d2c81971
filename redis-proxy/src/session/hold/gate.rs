//! The gate collects replies in batches, and decides when each batch is released to the clients. To *seal* a batch means to close it to
//! further replies. The proxy then sends the batch's *barrier*, an `INFO replication`. The server's offset in the barrier's reply is the
//! *barrier offset*.
//!
//! Every reply passes a gate. All dedicated connections use the session's gate, and each shared connection has its own. The gate decides
//! for whole batches, and a client's [`Outbox`](super::Outbox) applies the decision to single replies. Neither of them does I/O, starts a
//! task or reads a clock.
//!
//! ```text
//!  join ─▶ open ─seal─▶ sealed ─barrier reply (offset, time, round)─▶ waiting ─▶ released
//! ```
//!
//! Once its barrier is answered, a batch waits for four conditions. When a batch meets a condition, all older batches meet that condition
//! too. Once a batch has met a condition, that never changes.
//!
//! | condition | meaning |
//! |---|---|
//! | committed | The journal has committed the stream up to the barrier offset. |
//! | current | The lease or a quorum round proves that this proxy was still the only writer at some moment after the barrier's reply (H14). |
//! | indexed | The keys of all uncommitted effects up to the barrier offset are known (H21). |
//! | invalidated | Each barrier begins a round of invalidations. Caching clients have confirmed that round, so they have the batch's invalidations. |
//!
//! A *clean read* is a read whose keys no uncommitted effect has touched. Its reply may leave as soon as its batch is indexed and current.
//!
//! **The server MUST execute the barrier after every command of the batch.** Then the barrier offset covers all effects that the replies
//! can show. On a dedicated connection a reply joins the batch when it is received, so its command has run. On a shared connection it joins
//! when its command is sent, and the barrier follows on the same connection. A barrier also covers all earlier batches. So if the server
//! refuses a barrier, its batch only has to wait for the next barrier (H25).
//!
//! **So a batch is sealed before its barrier is sent.** Suppose that the batch stayed open until the barrier's reply came. The server
//! answers the barrier with offset 100. Then another client's `INCR` moves the offset to 130, and its reply joins the batch. That reply
//! would leave once 100 is committed, although the journal does not have its effects yet.

use super::{ReleasePoint, Round};
use redoubt_env::planted;
use redoubt_types::limits::HOLD_BATCHES_MAX;
use redoubt_types::{BootTime, Offset};
use std::collections::VecDeque;
use std::time::Duration;

/// A batch of replies that share one barrier. A gate numbers its batches from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId(u64);

impl BatchId {
    /// Returns the number of batches before this one.
    pub const fn get(self) -> u64 {
        self.0
    }
}

/// Proof that a reply has joined a batch while it was open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(BatchId);

impl Ticket {
    /// Returns the batch that the reply joined.
    pub fn batch(self) -> BatchId {
        self.0
    }
}

/// The error for a barrier offset below the previous one. Such a barrier can't belong to the session, whose offsets never go down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the server's replication offset went back from {last} to {now}")]
pub struct BarrierWentBack {
    /// The previous barrier offset.
    pub last: Offset,
    /// The new barrier offset.
    pub now: Offset,
}

/// How many batches a gate has released. This value applies only to the tickets of that gate. An outdated copy is safe to use, because it
/// releases fewer batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Released {
    /// The number of batches that are committed and current.
    pub(super) end: u64,
    /// The number of batches for which all caching clients have confirmed the round of invalidations.
    pub(super) invalidated_end: u64,
    /// The number of batches that are indexed and current.
    pub(super) reads_end: u64,
    /// A read is clean if no effect past this offset has touched its keys.
    pub(super) committed: Offset,
}

impl Released {
    /// Whether all replies with this ticket may leave.
    pub fn all(&self, ticket: Ticket) -> bool {
        ticket.0.0 < self.end.min(self.invalidated_end) || planted::on("hold_no_hold")
    }

    /// Whether the replies with this ticket may leave if their commands changed nothing.
    pub(super) fn allows_unchanging(&self, ticket: Ticket) -> bool {
        ticket.0.0 < self.end
    }

    /// Whether the clean reads with this ticket may leave.
    pub fn clean_reads(&self, ticket: Ticket) -> bool {
        ticket.0.0 < self.reads_end
    }
}

/// The batches of one sequence of barriers, and the conditions that they wait for.
#[derive(Debug)]
pub struct Gate {
    open: BatchId,
    open_joined: bool,
    barrier_end: BatchId,
    last_barrier_offset: Offset,
    release_point: ReleasePoint,
    indexed_end: Offset,
    confirmed_round: Round,
    committed: Condition<Offset>,
    current: Condition<BootTime>,
    indexed: Condition<Offset>,
    invalidated: Condition<Round>,
}

impl Gate {
    /// Creates a gate that begins with this release point. A release point records how far the journal has committed, and until what time
    /// this proxy was certainly the only writer.
    pub fn before(release_point: ReleasePoint) -> Self {
        Gate {
            open: BatchId(0),
            open_joined: false,
            barrier_end: BatchId(0),
            last_barrier_offset: Offset::ZERO,
            release_point,
            indexed_end: Offset::ZERO,
            confirmed_round: Round::default(),
            committed: Condition::default(),
            current: Condition::default(),
            indexed: Condition::default(),
            invalidated: Condition::default(),
        }
    }

    /// Adds a reply to the open batch.
    pub fn join(&mut self) -> Ticket {
        self.open_joined = true;
        Ticket(self.open)
    }

    /// Whether the open batch is empty.
    pub(crate) fn open_is_empty(&self) -> bool {
        !self.open_joined
    }

    /// Seals the open batch, unless it is empty or another batch waits for its barrier.
    pub fn seal(&mut self) -> Option<BatchId> {
        (self.open_joined && self.barrier_end == self.open).then(|| self.seal_now())
    }

    /// Seals the open batch. The caller MUST send the barrier only after this.
    pub(crate) fn seal_now(&mut self) -> BatchId {
        let batch = self.open;
        (self.open, self.open_joined) = (BatchId(batch.0 + 1), false);
        batch
    }

    /// Records the barrier offset for `batch`, and for all earlier batches that have no offset yet. The caller MUST first receive the
    /// barrier's reply. Only then may the caller read the clock for `received_at` and begin `round`.
    ///
    /// # Errors
    /// When the offset is below an earlier one. The session must then end.
    ///
    /// # Panics
    /// When `batch` is open or already has an offset, which only a bug can cause.
    pub(crate) fn on_barrier_reply(
        &mut self,
        mut batch: BatchId,
        barrier_offset: Offset,
        received_at: BootTime,
        round: Round,
    ) -> Result<(), BarrierWentBack> {
        let sealed = self.barrier_end..self.open;
        assert!(sealed.contains(&batch), "{batch:?} is not in {sealed:?}");
        if barrier_offset < self.last_barrier_offset {
            return Err(BarrierWentBack {
                last: self.last_barrier_offset,
                now: barrier_offset,
            });
        }
        (self.barrier_end, self.last_barrier_offset) = (BatchId(batch.0 + 1), barrier_offset);
        if planted::on("hold_seal_at_answer") {
            batch = self.open;
        }
        self.committed.require(batch, barrier_offset);
        self.current.require(batch, received_at);
        self.indexed.require(batch, barrier_offset);
        self.invalidated.require(batch, round);
        self.advance();
        Ok(())
    }

    /// Records that the journal has committed everything before `end`.
    pub fn committed(&mut self, end: Offset) {
        self.release_point.commit(end);
        self.advance();
    }

    /// Records that this writer's lease lasts until `until`. That time is exclusive, and the safety margin is already subtracted.
    ///
    /// A renewal of the lease fails if another writer has taken over since the last renewal. So a successful renewal proves that this proxy
    /// was the only writer in between. If a batch's barrier reply was received before the renewal, that batch therefore meets the condition
    /// *current*.
    pub fn lease(&mut self, until: BootTime) {
        self.release_point.lease(until);
        self.advance();
    }

    /// Records that a quorum has confirmed this epoch, in a round that was sent at `sent_at`. The round covers only barriers whose replies
    /// were received strictly earlier. With a coarse clock, equal times could mean that the round was sent before the barrier's reply was
    /// received.
    pub fn round(&mut self, sent_at: BootTime) {
        if planted::on("h14_round_any_time")
            && let Some((_, at)) = self.current.waiting.back()
        {
            self.release_point.extend(at.plus(Duration::from_nanos(1)));
        }
        self.release_point.extend(sent_at);
        self.advance();
    }

    /// Records that all caching clients have confirmed `round`.
    pub(crate) fn confirmed_round(&mut self, round: Round) {
        self.confirmed_round = round;
        self.advance();
    }

    /// Records that the keys of all effects before `end` are indexed.
    pub(super) fn indexed(&mut self, end: Offset) {
        self.indexed_end = end;
        self.advance();
    }

    /// Copies the session's progress: its release point, the end of the indexed stream, and the last round that caching clients confirmed.
    pub fn follow(&mut self, release_point: ReleasePoint, indexed_end: Offset, confirmed_round: Round) {
        (self.release_point, self.indexed_end, self.confirmed_round) =
            (release_point, indexed_end, confirmed_round);
        self.advance();
    }

    /// Returns the released batches.
    pub fn released(&self) -> Released {
        Released {
            end: self.committed.end.min(self.current.end),
            invalidated_end: self.invalidated.end,
            reads_end: self.indexed.end.min(self.current.end),
            committed: self.committed_end(),
        }
    }

    /// Returns the batches that would be released if all caching clients confirmed `round`.
    pub(super) fn released_after(&self, round: Round) -> Released {
        let waiting = self.invalidated.waiting.iter();
        let last = waiting.take_while(|(_, needs)| *needs <= round).last();
        Released {
            invalidated_end: last.map_or(self.invalidated.end, |(batch, _)| batch.0 + 1),
            ..self.released()
        }
    }

    /// Returns the first batch that is not yet both committed and current.
    pub(crate) fn released_end(&self) -> BatchId {
        BatchId(self.released().end)
    }

    /// Returns the first batch that has no barrier offset yet.
    pub(crate) fn barrier_end(&self) -> BatchId {
        self.barrier_end
    }

    /// Returns the committed end, as far as the gate knows.
    pub fn committed_end(&self) -> Offset {
        self.release_point.committed()
    }

    /// Returns the release point that barriers are compared with.
    pub fn release_point(&self) -> ReleasePoint {
        self.release_point
    }

    fn advance(&mut self) {
        let committed = self.committed_end();
        let indexed = self.indexed_end.max(committed);
        self.committed
            .advance(|barrier_offset| barrier_offset <= committed);
        self.current.advance(|at| self.release_point.is_present(at));
        self.indexed
            .advance(|barrier_offset| barrier_offset <= indexed || planted::on("h21_capture_is_not_awaited"));
        self.invalidated.advance(|round| round <= self.confirmed_round);
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Each condition covers exactly the batches that have a barrier offset. So no batch leaves before its barrier, and none is forgotten.
    fn check_invariants(&self) {
        let (BatchId(barrier_end), BatchId(open)) = (self.barrier_end, self.open);
        assert!(
            barrier_end <= open,
            "batch {open} is open, but {barrier_end} batches have a barrier"
        );
        let ends = [
            self.committed.required_end(),
            self.current.required_end(),
            self.indexed.required_end(),
            self.invalidated.required_end(),
        ];
        assert!(
            ends == [barrier_end; 4] || planted::on("hold_seal_at_answer"),
            "bug: the proxy's lists of held replies cover {ends:?} batches of commands, but each should cover {barrier_end}"
        );
    }
}

/// One release condition. Each batch requires a value, and waits until a rising value, such as the committed offset, has reached it.
#[derive(Debug, Default)]
struct Condition<T> {
    /// The number of batches that have met the condition.
    end: u64,
    /// The waiting batches and their required values, oldest first. An entry also stands for the batches since the previous entry.
    waiting: VecDeque<(BatchId, T)>,
}

impl<T: Copy + Ord> Condition<T> {
    fn require(&mut self, batch: BatchId, value: T) {
        let is_full = self.waiting.len() >= HOLD_BATCHES_MAX;
        match self.waiting.back_mut() {
            // Merge the two entries. Both batches then wait for the higher value, which can delay a batch but never release it early.
            Some(last) if is_full || value <= last.1 => *last = (batch, value.max(last.1)),
            _ => self.waiting.push_back((batch, value)),
        }
    }

    /// Returns the number of batches that have met the condition or wait for it.
    fn required_end(&self) -> u64 {
        self.waiting.back().map_or(self.end, |(batch, _)| batch.0 + 1)
    }

    fn advance(&mut self, is_reached: impl Fn(T) -> bool) {
        while let Some(&(batch, value)) = self.waiting.front()
            && is_reached(value)
        {
            self.end = batch.0 + 1;
            self.waiting.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;

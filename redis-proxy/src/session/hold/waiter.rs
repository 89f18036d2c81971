//! Tracks the batches that one client's replies wait for, and wakes the client when they are released.

use super::{BatchId, EarlyRelease, Hold, Outbox, ReadKeys, Released, Round, Ticket, WaitingClients};
use futures_util::task::AtomicWaker;
use redoubt_types::Offset;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};

/// One client's handle on the `Hold`, which holds replies back until they may be released.
pub struct Waiter {
    hold: Hold,
    waker: Arc<AtomicWaker>,
    /// The first and the last batch that the client has joined. Once all batches in this range are released, the client's next reply starts
    /// a new range.
    joined: Option<(BatchId, BatchId)>,
    /// The last batch that the client has joined with reads.
    last_read: Option<BatchId>,
}

impl Waiter {
    /// Creates the waiter of a new client.
    pub(super) fn new(hold: Hold) -> Self {
        Waiter {
            hold,
            waker: Arc::new(AtomicWaker::new()),
            joined: None,
            last_read: None,
        }
    }

    /// Adds a reply that was just received to the open batch, and notifies the barrier task.
    pub fn ticket(&mut self) -> Ticket {
        self.join(false)
    }

    /// Works like [`Waiter::ticket`]. If the client `has_reads`, it is also woken when the batch's clean reads may leave.
    pub(crate) fn join(&mut self, has_reads: bool) -> Ticket {
        let shared = &self.hold.shared;
        let mut state = self.hold.lock();
        let is_first_reply = state.gate.open_is_empty();
        let ticket = state.gate.join();
        let batch = ticket.batch();
        let unreleased = self.joined.filter(|(_, last)| *last >= state.gate.released_end());
        if unreleased.is_none_or(|(_, last)| last != batch) {
            self.wait_in(&mut state.waiting, batch);
        }
        if has_reads && self.last_read.replace(batch) != Some(batch) {
            self.wait_in(&mut state.reading, batch);
        }
        drop(state);
        self.joined = Some((unreleased.map_or(batch, |(first, _)| first), batch));
        if is_first_reply {
            shared.joined.notify_one();
        }
        ticket
    }

    fn wait_in(&self, list: &mut WaitingClients, batch: BatchId) {
        let waker = Arc::clone(&self.waker);
        match list.back_mut() {
            Some((last, wakers)) if *last == batch => wakers.push(waker),
            _ => list.push_back((batch, vec![waker])),
        }
    }

    /// Returns how far the session's gate has released replies.
    pub fn progress(&self) -> Released {
        // All counters only rise, so the order of these loads does not matter.
        Released {
            end: self.hold.shared.released_end.load(Ordering::Acquire),
            invalidated_end: self.hold.shared.invalidated_end.load(Ordering::Acquire),
            reads_end: self.hold.shared.reads_end.load(Ordering::Acquire),
            committed: Offset::new(self.hold.shared.committed.load(Ordering::Acquire)),
        }
    }

    /// Whether this client's invalidations in `outbox` count as delivered for `round`.
    ///
    /// The proxy delivers invalidations in numbered rounds. A reply to a write is held until the connection of every caching client has
    /// confirmed delivery for that reply's round. An invalidation that is still in `outbox` counts as delivered in two cases:
    ///
    /// - The invalidation is queued in `outbox` behind replies to this same client, and those replies are held only because `round` is not
    ///   confirmed yet. Waiting for the invalidation would cause a deadlock: the invalidation waits for the replies, the replies wait for
    ///   the confirmation, and the confirmation would wait for the invalidation.
    /// - This client has not read its released bytes yet, so the client itself delays the invalidation.
    pub(crate) fn has_delivered_invalidations(&self, outbox: &Outbox, round: Round) -> bool {
        let released = self.hold.lock().gate.released_after(round);
        outbox.would_deliver_invalidations(&released, self)
    }

    /// Whether the ticket's batch is committed and current.
    ///
    /// After the server has run a batch's commands, the proxy asks the server for its stream offset. That query is the batch's *barrier*.
    /// The batch is *current* once the lease or a quorum round proves that no other writer had taken over when the barrier's reply arrived.
    pub fn is_released(&self, ticket: Ticket) -> bool {
        self.progress().allows_unchanging(ticket)
    }

    /// Whether any client caches its reads.
    pub(crate) fn has_caches(&self) -> bool {
        !self.hold.shared.caches.is_empty()
    }

    /// Whether the journal has committed every change of the server's functions.
    pub(crate) fn functions_are_committed(&self) -> bool {
        let shared = &self.hold.shared;
        shared.function_changes.load(Ordering::SeqCst) == 0
            && shared.departed_changes_end.load(Ordering::SeqCst) <= self.progress().end
    }

    /// Registers `waker` for every release of this client's tickets. Call it *before* [`Waiter::progress`], or a release between the two is
    /// missed.
    pub fn register(&self, waker: &Waker) {
        self.waker.register(waker);
    }

    /// Waits for the release of a ticket of this client. Cancel-safe.
    pub async fn released(&self, ticket: Ticket) {
        poll_fn(|cx| {
            self.register(cx.waker());
            if self.is_released(ticket) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}

impl EarlyRelease for Waiter {
    fn server_is_busy(&self) -> bool {
        self.hold.is_busy()
    }

    fn are_clean(&self, _: &ReadKeys, _: Offset) -> bool {
        false
    }
}

impl Drop for Waiter {
    /// Removes this client's waker. Otherwise, while the journal commits nothing, each client that disconnects would leak memory.
    fn drop(&mut self) {
        let mut state = self.hold.lock();
        let Some((first, last)) = self.joined.filter(|(_, last)| *last >= state.gate.released_end()) else {
            return;
        };
        let state = &mut *state;
        for list in [&mut state.waiting, &mut state.reading] {
            let begin = list.partition_point(|(batch, _)| *batch < first);
            for (_, wakers) in list.range_mut(begin..).take_while(|(batch, _)| *batch <= last) {
                wakers.retain(|w| !Arc::ptr_eq(w, &self.waker));
            }
            // Remove batches without clients too, or they would pile up in the same way.
            list.retain(|(batch, wakers)| *batch < first || !wakers.is_empty());
        }
    }
}

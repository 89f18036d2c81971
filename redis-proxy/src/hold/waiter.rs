//! One client's place in the hold: which batch its answers wait for, and what wakes it.

use super::{BatchId, EarlyRelease, Hold, Outbox, ReadKeys, Released, Round, Ticket};
use futures_util::task::AtomicWaker;
use redoubt_types::Offset;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};

/// One client's access to the hold.
pub struct Waiter {
    hold: Hold,
    waker: Arc<AtomicWaker>,
    /// The first and the last batch that it joined since it last had nothing to wait for.
    joined: Option<(BatchId, BatchId)>,
}

impl Waiter {
    /// That of a new client.
    pub(super) fn of(hold: Hold) -> Self {
        Waiter {
            hold,
            waker: Arc::new(AtomicWaker::new()),
            joined: None,
        }
    }

    /// Puts bytes that were just received from the server into the open batch, and lets the fence task know.
    pub fn ticket(&mut self) -> Ticket {
        let shared = &self.hold.shared;
        let mut state = self.hold.lock();
        let opens = state.gate.open_is_empty();
        let ticket = state.gate.join();
        let batch = ticket.batch();
        let before = self.joined.filter(|(_, last)| *last >= state.gate.released_end());
        if before.is_none_or(|(_, last)| last != batch) {
            let waker = Arc::clone(&self.waker);
            match state.waiting.back_mut() {
                Some((last, wakers)) if *last == batch => wakers.push(waker),
                _ => state.waiting.push_back((batch, vec![waker])),
            }
        }
        drop(state);
        self.joined = Some((before.map_or(batch, |(first, _)| first), batch));
        if opens {
            shared.joined.notify_one();
        }
        ticket
    }

    /// What the session's gate has released. Dedicated connections get no clean reads.
    pub fn progress(&self) -> Released {
        // Both only rise, so the order of these loads does not matter.
        Released {
            end: self.hold.shared.released_end.load(Ordering::Acquire),
            told_end: self.hold.shared.told_end.load(Ordering::Acquire),
            reads_end: 0,
            committed: Offset::ZERO,
        }
    }

    /// Whether no invalidation in `outbox` waits for more than `round`, or the client itself.
    pub fn has_told(&self, outbox: &Outbox, round: Round) -> bool {
        let released = self.hold.lock().gate.released_after(round);
        outbox.would_tell(&released, self)
    }

    /// Whether the ticket's batch is committed and present.
    pub fn is_released(&self, ticket: Ticket) -> bool {
        self.progress().unchanging(ticket)
    }

    /// Whether anybody caches what it reads.
    pub fn has_caches(&self) -> bool {
        !self.hold.shared.caches.is_empty()
    }

    /// Whether the journal has committed every change of the server's functions.
    pub(crate) fn functions_are_committed(&self) -> bool {
        self.hold.shared.function_changes.load(Ordering::SeqCst) == 0
    }

    /// Has `waker` woken at every release of a ticket of this client. To be called *before*
    /// [`Waiter::progress`], or a release between the two is missed.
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
    /// Forgets the waker, so that clients which come and go while nothing is committed leave nothing behind.
    fn drop(&mut self) {
        let mut state = self.hold.lock();
        let Some((first, last)) = self.joined.filter(|(_, last)| *last >= state.gate.released_end()) else {
            return;
        };
        let begin = state.waiting.partition_point(|(batch, _)| *batch < first);
        for (_, wakers) in state
            .waiting
            .range_mut(begin..)
            .take_while(|(batch, _)| *batch <= last)
        {
            wakers.retain(|w| !Arc::ptr_eq(w, &self.waker));
        }
        // Batches of which nobody is left would pile up as well.
        state
            .waiting
            .retain(|(batch, wakers)| *batch < first || !wakers.is_empty());
    }
}

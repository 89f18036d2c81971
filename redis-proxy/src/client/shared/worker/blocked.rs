//! Handles the waiting clients while their commands can't be sent: the server is busy, the clients are paused, or sending has stalled.
//!
//! During a stall a waiting client is still read, to detect that it needs a dedicated connection or has left.

use super::super::flights::{Flights, Slot};
use super::super::guest::{Taken, Then};
use super::clients::{ClientTable, read_into};
use crate::hold::Busy;
use redoubt_types::limits::CLIENT_READ_BYTES_MIN;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

impl ClientTable {
    /// Refuses the commands of all waiting clients. Returns whether it made progress.
    pub(super) fn refuse_all(&mut self, busy: &Busy, flights: &Flights) -> bool {
        let mut progress = false;
        // Visit each client once. A client with more input is listed again.
        for _ in 0..self.queue.slots().len() {
            if let Some(slot) = self.queue.pop() {
                progress |= self.refuse(slot, busy, flights);
            }
        }
        self.queue.mark_all_ahead();
        progress
    }

    /// Refuses the commands of a client that was taken off the list, as the busy server would. The server gets none of them, because the
    /// script may be running on the shared connection, and no command should wait behind it. Input that arrived after the last barrier
    /// waits until the server reports again that it is busy. Returns whether it made progress.
    fn refuse(&mut self, slot: Slot, busy: &Busy, flights: &Flights) -> bool {
        let Some(guest) = self.guests.get_mut(slot.key).filter(|g| g.slot == slot) else {
            return false;
        };
        guest.deferred = false;
        guest.waits_since = None;
        if guest.unanswered > 0 {
            // The client is listed again once it has its replies.
            guest.is_full = true;
            return true;
        }
        let was_heard = guest.heard_at.is_some() || self.draining;
        if guest.heard_at.is_some_and(|at| at > busy.asked_at) && !self.draining {
            self.defer(slot);
            return false;
        }
        let owed = guest.outbox.len();
        guest.heard_at = None;
        let has_stopped = was_heard && !matches!(guest.refuse(&self.plain, &busy.says), Taken::Incomplete);
        self.owed += guest.outbox.len() - owed;
        if has_stopped {
            self.serve(slot, flights);
            return true;
        }
        let waker = Waker::from(Arc::clone(&guest.signal));
        let cx = &mut Context::from_waker(&waker);
        let is_unheard = !was_heard && (guest.next.is_some() || !guest.input.is_empty());
        let has_more = match read_into(guest, &mut self.scratch, cx) {
            _ if self.draining => {
                guest.then = Then::Ends;
                false
            }
            Poll::Ready(Some(0)) if !is_unheard => {
                guest.then = Then::Ends;
                false
            }
            Poll::Ready(Some(1..)) => true,
            Poll::Ready(None) => {
                self.remove_guest(slot.key);
                return true;
            }
            Poll::Ready(Some(0)) | Poll::Pending => is_unheard,
        };
        if has_more {
            guest.heard_at = Some(self.common.env.now());
        }
        let is_served = guest.outbox.len() > owed || !matches!(guest.then, Then::Stays);
        if has_more {
            self.defer(slot);
        }
        if is_served {
            self.serve(slot, flights);
        }
        true
    }

    /// Waits out a CLIENT PAUSE. No client is read, and their commands have no deadline.
    pub(super) fn wait_for_pause(&mut self) {
        for slot in self.queue.slots() {
            if let Some(guest) = self.guests.get_mut(slot.key).filter(|g| g.slot == *slot) {
                guest.waits_since = None;
            }
        }
    }

    /// Reads ahead on the clients that wait during a stall.
    pub(super) fn look_ahead(&mut self) -> bool {
        let ahead = self.queue.take_ahead();
        for slot in &ahead {
            self.look(*slot);
        }
        !ahead.is_empty()
    }

    /// Reads a little from a waiting client. The release deadline applies to its commands, as it does to held replies. Closing then is
    /// safe: none of the commands has been executed, and the client may have left long ago.
    fn look(&mut self, slot: Slot) {
        let Some(guest) = self.guests.get_mut(slot.key).filter(|g| g.slot == slot) else {
            return;
        };
        let waker = Waker::from(Arc::clone(&guest.signal));
        let cx = &mut Context::from_waker(&waker);
        while !self.draining
            && guest.input.len() < CLIENT_READ_BYTES_MIN
            && let Poll::Ready(read) = read_into(guest, &mut self.scratch, cx)
        {
            match read {
                Some(0) if guest.is_idle() => {
                    guest.then = Then::Ends;
                    return self.let_go(slot);
                }
                // A later read sees the close again, after the earlier bytes were taken.
                Some(0) => break,
                Some(_) => {}
                None => {
                    self.remove_guest(slot.key);
                    return;
                }
            }
        }
        // Until the server's commands are known, none counts as shareable. That must not move the client to a dedicated connection.
        if guest.unanswered == 0 && !self.plain.is_empty() {
            guest.look(&self.plain);
        }
        if guest.may_go() {
            return self.let_go(slot);
        }
        // A client that waits for its own earlier reply has no deadline. A server would set none either.
        if guest.unanswered == 0 && (!guest.input.is_empty() || guest.next.is_some()) {
            guest.waits_since.get_or_insert(self.common.env.now());
        }
    }
}

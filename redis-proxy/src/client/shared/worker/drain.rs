//! Drains the shared clients when the proxy stops.
//!
//! The commands that they have sent by then are executed and answered, and later ones are not. Each client is closed once it has its
//! replies.

use super::super::flights::Slot;
use super::super::guest::Then;
use super::clients::{ClientTable, read_into};
use redoubt_types::limits::CLIENT_READ_BYTES_MAX;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

impl ClientTable {
    /// Begins to drain: reads what the clients have sent so far. Later input is not read.
    pub(super) fn begin_drain(&mut self) {
        self.draining = true;
        let keys: Vec<usize> = self.guests.iter().map(|(key, _)| key).collect();
        keys.into_iter().for_each(|key| self.read_last(key));
    }

    /// Reads what a client has sent so far, and lists the client for sending.
    pub(super) fn read_last(&mut self, key: usize) {
        let guest = &mut self.guests[key];
        let waker = Waker::from(Arc::clone(&guest.signal));
        let cx = &mut Context::from_waker(&waker);
        // The next write detects a client that has closed or is gone.
        while guest.input.len() < CLIENT_READ_BYTES_MAX
            && let Poll::Ready(Some(1..)) = read_into(guest, &mut self.scratch, cx)
        {}
        let slot = guest.slot;
        self.defer(slot);
    }

    /// While draining, closes the clients that have nothing to send. They need not wait for the shared connection.
    pub(super) fn end_idle(&mut self) -> bool {
        if !self.draining {
            return false;
        }
        let guests = &mut self.guests;
        let is_idle = |slot: &&Slot| {
            let guest = guests.get(slot.key).filter(|g| g.slot == **slot);
            guest.is_some_and(|guest| matches!(guest.then, Then::Stays) && guest.is_idle())
        };
        let idle: Vec<Slot> = self.queue.slots().iter().filter(is_idle).copied().collect();
        for slot in &idle {
            self.guests[slot.key].then = Then::Ends;
            self.let_go(*slot);
        }
        !idle.is_empty()
    }
}

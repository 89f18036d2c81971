//! Writes released replies to the shared clients, and closes or moves a client once it has all its replies.
//!
//! A client gets only replies that their batch's barrier has released.

use super::super::flights::Slot;
use super::super::guest::Then;
use super::Worker;
use crate::client::Arrival;
use crate::client::budget::warn_of_eviction;
use crate::client::connection::linger;
use crate::client::desk::Desk;
use crate::client::own::{Moved, Moving, serve_own};
use crate::hold::{EarlyRelease, ReadKeys};
use crate::session::Session;
use redoubt_types::Offset;
use redoubt_types::limits::UPSTREAM_RETRY_PAUSE;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::io::AsyncWrite;

/// An idle client keeps a reply buffer of at most this size, so that small replies need no allocation.
const IDLE_BUFFER_BYTES_MAX: usize = 256;

impl EarlyRelease for Session {
    fn server_is_busy(&self) -> bool {
        self.hold.is_busy()
    }

    fn are_clean(&self, keys: &ReadKeys, committed: Offset) -> bool {
        self.clean.are_clean(keys, committed)
    }
}

impl Worker {
    /// Writes the replies that the journal's progress releases, and repeats a barrier that failed.
    pub(super) fn release(&mut self, cx: &mut Context<'_>) -> bool {
        if self.flights.is_holding() {
            self.flights
                .follow(self.horizon.get(), self.indexed.get(), self.heard.get());
        }
        let mut progress = false;
        while let Some(slot) = self.flights.next_released() {
            self.serve(slot);
            progress = true;
        }
        // A worker that holds no replies need not wake for commits.
        if self.flights.is_holding() {
            self.horizon.wake_on_change(cx);
            self.heard.wake_on_change(cx);
        }
        if self.flights.wants_index() {
            self.indexed.wake_on_change(cx);
        }
        if self.flights.wants_fence() && self.flights.in_the_air() == 0 && self.link.takes_more() {
            let env = &self.common.env;
            let again = self.again.get_or_insert_with(|| env.timer(UPSTREAM_RETRY_PAUSE));
            if again.as_mut().poll(cx).is_ready() {
                self.again = None;
                self.send_fence();
                return true;
            }
        } else {
            self.again = None;
        }
        progress
    }

    /// Serves each client that is ready.
    pub(super) fn serve_listed(&mut self) -> bool {
        let mut listed = std::mem::take(&mut self.listed);
        self.ready.take(&mut listed);
        for key in &listed {
            if let Some(guest) = self.guests.get(*key) {
                guest.signal.seen();
                let slot = guest.slot;
                self.serve(slot);
            }
        }
        let any = !listed.is_empty();
        listed.clear();
        self.listed = listed;
        any
    }

    /// Writes a client's released replies. Then lists it for reading, or closes or moves it.
    pub(super) fn serve(&mut self, slot: Slot) {
        let Some(guest) = self.guests.get_mut(slot.key).filter(|g| g.slot == slot) else {
            return;
        };
        if guest.permit.charge.is_evicted() {
            warn_of_eviction(&self.common, &guest.peer);
            self.remove_guest(slot.key);
            return;
        }
        let waker = Waker::from(Arc::clone(&guest.signal));
        let cx = &mut Context::from_waker(&waker);
        let released = self.flights.released();
        loop {
            let bytes = guest.outbox.release(&released, &*self.session);
            if bytes.is_empty() {
                guest.outbox.shrink(IDLE_BUFFER_BYTES_MAX);
                break;
            }
            match Pin::new(&mut guest.conn).poll_write(cx, bytes) {
                Poll::Ready(Ok(n)) if n > 0 => {
                    guest.outbox.written(n);
                    self.owed -= n;
                }
                Poll::Ready(_) => {
                    self.remove_guest(slot.key);
                    return;
                }
                Poll::Pending => {
                    if matches!(guest.then, Then::Stays) && guest.is_choked() {
                        // The client may not read until it has sent all its commands. On a dedicated connection the server buffers its
                        // replies that long.
                        guest.then = Then::Moves(None);
                    }
                    break;
                }
            }
        }
        guest.update_charge(&self.common.env);
        match guest.then {
            Then::Stays => self.defer(slot),
            _ if guest.may_go() => self.let_go(slot),
            _ => {}
        }
    }

    /// Lists a client to be read as soon as possible.
    pub(super) fn defer(&mut self, slot: Slot) {
        let guest = &mut self.guests[slot.key];
        if !guest.deferred {
            guest.deferred = true;
            self.deferred.push_back(slot);
        }
        if self.stalled {
            // The client has input, which may be the command that ends the stall.
            self.ahead.push(slot);
        }
    }

    /// Closes or moves a client: see [`Guest::may_go`](super::super::guest::Guest::may_go).
    pub(super) fn let_go(&mut self, slot: Slot) {
        let mut guest = self.remove_guest(slot.key);
        let env = self.common.env.clone();
        match guest.then {
            Then::Moves(first) => {
                let first = first.or(guest.next);
                let moving = Moving {
                    spare: self.take_spare(first.as_ref()),
                    arrival: Arrival {
                        conn: guest.conn,
                        peer: guest.peer,
                        input: guest.input,
                        names: guest.names,
                        protocol: self.protocol,
                        permit: guest.permit,
                    },
                    moved: Moved {
                        scanner: guest.scanner,
                        first,
                        plain: Arc::clone(&self.plain),
                        owed: guest.outbox.take_released(),
                        desk: Desk::default(),
                    },
                };
                let (common, session) = (Arc::clone(&self.common), Arc::clone(&self.session));
                self.away.push(env.spawn(serve_own(common, session, moving)));
            }
            Then::Stays | Then::Ends => {
                let (conn, permit) = (guest.conn, guest.permit);
                self.ending.push(self.common.env.spawn(async move {
                    linger(&env, conn).await;
                    drop(permit);
                }));
            }
        }
    }
}

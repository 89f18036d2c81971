//! Keeps the clients of one worker, and writes their released replies.
//!
//! A client gets only replies that their batch's barrier has released. It is closed or moved once it has all its replies.

use super::super::allowance::Allowance;
use super::super::flights::{Flights, Slot};
use super::super::guest::{Guest, Then};
use super::super::plain::Plain;
use super::super::ready::{Ready, Signal};
use super::departures::Departures;
use super::queue::SendQueue;
use crate::client::arrival::Arrival;
use crate::client::budget::warn_of_eviction;
use crate::client::thread_state::Common;
use crate::hold::{EarlyRelease, Outbox, ReadKeys};
use crate::session::Session;
use redoubt_resp::request::RequestScanner;
use redoubt_types::limits::CLIENT_READ_BYTES_MIN;
use redoubt_types::{BootTime, Offset};
use slab::Slab;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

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

/// The clients of one worker.
pub(super) struct ClientTable {
    pub(super) common: Arc<Common>,
    session: Arc<Session>,
    pub(super) departures: Departures,
    pub(super) guests: Slab<Guest>,
    next_id: u64,
    ready: Arc<Ready>,
    /// The keys of the clients to poll in this round.
    listed: Vec<usize>,
    pub(super) queue: SendQueue,
    /// The commands that may use the shared connection.
    pub(super) plain: Arc<Plain>,
    /// The buffer for every read, so that an idle client needs none.
    pub(super) scratch: Box<[u8]>,
    /// The bytes owed to all clients.
    pub(super) owed: usize,
    /// Whether the clients must leave. Their later input is not read.
    pub(super) draining: bool,
}

impl ClientTable {
    pub(super) fn new(common: Arc<Common>, session: Arc<Session>, departures: Departures) -> Self {
        ClientTable {
            common,
            session,
            departures,
            guests: Slab::new(),
            next_id: 0,
            ready: Arc::default(),
            listed: Vec::new(),
            queue: SendQueue::default(),
            plain: Arc::default(),
            scratch: vec![0; CLIENT_READ_BYTES_MIN].into(),
            owed: 0,
            draining: false,
        }
    }

    /// Registers the task to wake when a client becomes ready.
    pub(super) fn register(&self, waker: &Waker) {
        self.ready.register(waker);
    }

    /// Whether a client was ever added.
    pub(super) fn has_had_clients(&self) -> bool {
        self.next_id > 0
    }

    /// Adds a client, and returns its key.
    pub(super) fn insert(&mut self, arrival: Arrival) -> usize {
        let entry = self.guests.vacant_entry();
        let slot = Slot {
            key: entry.key(),
            id: self.next_id,
        };
        self.next_id += 1;
        entry.insert(Guest {
            slot,
            conn: arrival.conn,
            peer: arrival.peer,
            signal: Signal::new(slot.key, Arc::clone(&self.ready)),
            input: arrival.input,
            outbox: Outbox::default(),
            unanswered: 0,
            allowance: Allowance::default(),
            is_full: false,
            next: None,
            then: Then::Stays,
            deferred: false,
            waits_since: None,
            heard_at: None,
            names: arrival.names,
            permit: arrival.permit,
            scanner: RequestScanner::new(),
        });
        slot.key
    }

    /// Serves each client that is ready.
    pub(super) fn serve_listed(&mut self, flights: &Flights) -> bool {
        let mut listed = std::mem::take(&mut self.listed);
        self.ready.take(&mut listed);
        for key in &listed {
            if let Some(guest) = self.guests.get(*key) {
                guest.signal.seen();
                let slot = guest.slot;
                self.serve(slot, flights);
            }
        }
        let any = !listed.is_empty();
        listed.clear();
        self.listed = listed;
        any
    }

    /// Writes a client's released replies. Then lists it for reading, or closes or moves it.
    pub(super) fn serve(&mut self, slot: Slot, flights: &Flights) {
        let Some(guest) = self.guests.get_mut(slot.key).filter(|g| g.slot == slot) else {
            return;
        };
        if guest.permit.charge.is_evicted() {
            warn_of_eviction(&self.common.log, &guest.peer);
            self.remove_guest(slot.key);
            return;
        }
        let waker = Waker::from(Arc::clone(&guest.signal));
        let cx = &mut Context::from_waker(&waker);
        let released = flights.released();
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
                        // The client might not read until it has sent all its commands. Move it to a dedicated connection, where the server
                        // buffers its replies until then.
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
        self.queue.push(&mut self.guests[slot.key]);
    }

    /// Closes or moves a client: see [`Guest::may_go`].
    pub(super) fn let_go(&mut self, slot: Slot) {
        let guest = self.remove_guest(slot.key);
        self.departures.start(guest, &self.plain);
    }

    /// Drops the clients whose replies were held, or whose commands have waited, for `deadline`.
    pub(super) fn drop_overdue(&mut self, deadline: Duration) {
        let now = self.common.env.now();
        let session = Arc::clone(&self.session);
        let overdue = |since: BootTime| now >= session.counts_from(since).plus(deadline);
        self.drop_guests(|guest| {
            guest.outbox.held_since().is_some_and(overdue) || guest.waits_since.is_some_and(overdue)
        });
    }

    /// Removes a client. Every client leaves this way, so that `owed` stays right.
    pub(super) fn remove_guest(&mut self, key: usize) -> Guest {
        let guest = self.guests.remove(key);
        self.owed -= guest.outbox.len();
        guest
    }

    /// Drops a client at once, if it is still there.
    pub(super) fn drop_guest(&mut self, slot: Slot) {
        if self.guests.get(slot.key).is_some_and(|g| g.slot == slot) {
            self.remove_guest(slot.key);
        }
    }

    pub(super) fn drop_guests(&mut self, is_dropped: impl Fn(&Guest) -> bool) {
        let dropped = self.guests.iter().filter(|(_, guest)| is_dropped(guest));
        for key in dropped.map(|(key, _)| key).collect::<Vec<_>>() {
            self.remove_guest(key);
        }
    }
}

/// Reads into a client's input. Returns the number of bytes: 0 when the client has closed, and `None` when its connection has failed.
pub(super) fn read_into(guest: &mut Guest, scratch: &mut [u8], cx: &mut Context<'_>) -> Poll<Option<usize>> {
    let mut buffer = ReadBuf::new(scratch);
    Pin::new(&mut guest.conn).poll_read(cx, &mut buffer).map(|read| {
        read.ok().map(|()| {
            guest.input.extend_from_slice(buffer.filled());
            buffer.filled().len()
        })
    })
}

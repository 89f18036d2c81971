//! The worker is one task that moves the bytes of all clients of a shared connection.
//!
//! It decides when to read and send. A client gets only replies that their batch's barrier has released. Each client's commands are
//! executed and answered in order, even across a move to a dedicated connection. A client is dropped if the outcome of its command is
//! unknown. A read never overtakes the same client's earlier write, because both use the same connection in order.
//!
//! `fly` reads the clients and sends batches, `receive` reads the server, and `serve` writes to the clients. `spare` keeps dedicated
//! connections ready, and `drain` finishes the clients when the proxy stops.

mod drain;
mod fly;
mod receive;
mod serve;
mod spare;

use super::allowance::Allowance;
use super::flights::{Flights, Slot};
use super::guest::{Guest, Then};
use super::link::Link;
use super::plain::Plain;
use super::ready::{Ready, Signal};
use crate::client::protocol::Protocol;
use crate::client::turn::Turn;
use crate::client::{Arrival, Common, asked_to_leave};
use crate::hold::{Busy, Horizon, Outbox, Round};
use crate::pause::{self, Writes};
use crate::session::Session;
use crate::upstream::Proven;
use crate::upstream::fence::Patience;
use crate::watched::Watched;
use bytes::{Bytes, BytesMut};
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_env::net::BoxFuture;
use redoubt_env::{Task, Timer, planted};
use redoubt_resp::request::RequestScanner;
use redoubt_types::limits::{CLIENT_READ_BYTES_MIN, CLIENT_ROUNDS_MAX};
use redoubt_types::{BootTime, Offset};
use slab::Slab;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::mpsc;

/// How many times per release deadline the worker looks for overdue clients. A timer for each batch would cost more than the batch.
const CHECKS_PER_DEADLINE: u32 = 16;

/// A copy of the number of bytes that a worker owes its clients, for monitoring.
#[derive(Clone, Debug, Default)]
pub(crate) struct Total(Arc<AtomicUsize>);

impl Total {
    /// Returns the number of bytes.
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

/// The state of one worker, for one session.
pub(in crate::client) struct Worker {
    common: Arc<Common>,
    session: Arc<Session>,
    arrivals: mpsc::Receiver<Arrival>,
    /// The RESP version of this worker's clients.
    protocol: Protocol,
    /// The channel to the worker for the other RESP version.
    other: mpsc::Sender<Arrival>,
    /// The tasks of clients on dedicated connections. Each returns its client if that goes back to sharing.
    away: FuturesUnordered<Task<Option<Arrival>>>,
    /// The tasks that close clients, or pass them to the other worker.
    ending: FuturesUnordered<Task<()>>,
    guests: Slab<Guest>,
    next_id: u64,
    ready: Arc<Ready>,
    /// The keys of the clients to poll in this round.
    listed: Vec<usize>,
    /// The clients that wait to send, in the order in which they will be read.
    deferred: VecDeque<Slot>,
    /// The scripts of the batch that is being filled, with their clients.
    scripts: Vec<(Slot, Bytes)>,
    /// Whether the last batch had scripts.
    flew_scripts: bool,
    /// Whether the last batch checked that the server is free, for a waiting script.
    probed: bool,
    link: Link,
    plain: Arc<Plain>,
    flights: Flights,
    outbound: BytesMut,
    /// The buffer for every read, so that an idle client needs none.
    scratch: Box<[u8]>,
    horizon: Watched<Horizon>,
    indexed: Watched<Offset>,
    /// The last round that all caching clients have heard.
    heard: Watched<Round>,
    /// The server's error while a script keeps it busy.
    busy: Watched<Option<Busy>>,
    patience: Patience,
    /// The timer for repeating a barrier.
    again: Option<Timer>,
    turn: Turn,
    paused: pause::Watcher,
    /// The commands that a write pause holds back. A client that sends one waits on a dedicated connection.
    held_writes: Option<Arc<Writes>>,
    /// The timer that detects a stall. `stall_landed` is the number of completed batches when it was set.
    stall: Option<Timer>,
    stall_landed: Option<u64>,
    /// Whether sending has been blocked for unusually long. Waiting clients are then read ahead.
    stalled: bool,
    /// The clients to read ahead during a stall.
    ahead: Vec<Slot>,
    /// The timer for using an idle connection, so that the server does not close it.
    idle: Option<Timer>,
    /// The bytes owed to all clients.
    owed: usize,
    total: Total,
    /// Connections for clients that will need a dedicated one.
    spares: Vec<Proven>,
    sparing: Option<Task<Option<Proven>>>,
    deadline: Option<Timer>,
    /// Becomes ready when the clients must leave.
    drain: BoxFuture<'static, ()>,
    draining: bool,
}

impl Worker {
    /// Creates a worker of `session` for the clients from `arrivals`. A client that changes its RESP version goes to `other`.
    pub(in crate::client) fn new(
        common: Arc<Common>,
        session: Arc<Session>,
        protocol: Protocol,
        arrivals: mpsc::Receiver<Arrival>,
        other: mpsc::Sender<Arrival>,
    ) -> Self {
        let total = Total::default();
        session.counts(total.clone());
        let mut horizon = Watched::new(session.hold.horizon());
        Worker {
            drain: Box::pin(asked_to_leave(&common, &session)),
            draining: false,
            link: Link::Unasked,
            turn: Turn::new(Arc::clone(&session)),
            paused: pause::Watcher::new(Arc::clone(&session), common.env.clone()),
            held_writes: None,
            patience: Patience::new(common.options.fence_failing_max),
            flights: Flights::new(horizon.get()),
            horizon,
            indexed: Watched::new(session.clean.indexed()),
            heard: Watched::new(session.hold.heard()),
            busy: Watched::new(session.hold.busy()),
            common,
            session,
            arrivals,
            protocol,
            other,
            away: FuturesUnordered::new(),
            ending: FuturesUnordered::new(),
            guests: Slab::new(),
            next_id: 0,
            ready: Arc::default(),
            listed: Vec::new(),
            deferred: VecDeque::new(),
            scripts: Vec::new(),
            flew_scripts: false,
            probed: false,
            plain: Arc::default(),
            outbound: BytesMut::new(),
            scratch: vec![0; CLIENT_READ_BYTES_MIN].into(),
            again: None,
            stall: None,
            stall_landed: None,
            stalled: false,
            ahead: Vec::new(),
            idle: None,
            owed: 0,
            total,
            spares: Vec::new(),
            sparing: None,
            deadline: None,
        }
    }

    /// Serves until the session is over, and then drops every client's connection. While the proxy stops, the worker keeps running even
    /// without clients, since the other worker may still send some.
    pub(in crate::client) async fn run(mut self) {
        let session = Arc::clone(&self.session);
        // However the worker ends, nothing may wait for it for ever.
        let end = session.end_with_guard("nobody serves those who share a connection any more");
        // When the proxy stops, the worker is dropped after its last client, while the session still has bytes to commit.
        let _end = end.unless(self.common.draining.clone());
        if self.protocol == Protocol::Resp2 && self.common.env.threads() > 1 {
            // Connect now: a thread may get its first client when the server accepts no more connections.
            self.make_link();
        }
        let mut over = pin!(session.wait_end());
        // The worker yields by its own count of rounds. The runtime's budget per socket call would end a round in the middle of a batch.
        let serve = poll_fn(|cx| {
            if over.as_mut().poll(cx).is_ready() {
                return Poll::Ready(());
            }
            self.poll(cx);
            Poll::Pending
        });
        tokio::task::unconstrained(serve).await;
        self.total.0.store(0, Ordering::Relaxed);
    }

    fn poll(&mut self, cx: &mut Context<'_>) {
        // Register before taking the list, or a client that is listed in between would wake no task.
        self.ready.register(cx.waker());
        if !self.draining && self.drain.as_mut().poll(cx).is_ready() {
            self.begin_drain();
        }
        for round in 1.. {
            let mut progress = self.take_arrivals(cx);
            progress |= self.read_link(cx);
            progress |= self.release(cx);
            progress |= self.serve_listed();
            progress |= self.fly(cx);
            if !progress {
                break;
            }
            if round == CLIENT_ROUNDS_MAX {
                cx.waker().wake_by_ref();
                break;
            }
        }
        self.keep_spares(cx);
        self.poll_deadline(cx);
        debug_assert!(
            self.owed == 0 || !self.guests.is_empty(),
            "{} bytes are owed to nobody",
            self.owed
        );
        self.total.0.store(self.owed, Ordering::Relaxed);
    }

    /// Admits new and returning clients.
    fn take_arrivals(&mut self, cx: &mut Context<'_>) -> bool {
        let mut progress = false;
        while let Poll::Ready(Some(())) = self.ending.poll_next_unpin(cx).map(|e| e.map(drop)) {}
        while let Poll::Ready(Some(back)) = self.away.poll_next_unpin(cx) {
            if let Some(arrival) = back.flatten() {
                if arrival.protocol == self.protocol {
                    self.admit(arrival);
                } else {
                    let other = self.other.clone();
                    // If the other worker is gone, the session is over too.
                    let handed = async move { drop(other.send(arrival).await) };
                    self.ending.push(self.common.env.spawn(handed));
                }
                progress = true;
            }
        }
        while let Poll::Ready(Some(arrival)) = self.arrivals.poll_recv(cx) {
            self.admit(arrival);
            progress = true;
        }
        progress
    }

    fn admit(&mut self, mut arrival: Arrival) {
        arrival.permit.enter(&self.session.presence);
        if matches!(self.link, Link::Unasked) {
            // Connect only now, since not every session has clients of both RESP versions.
            self.make_link();
        }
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
        if self.draining {
            self.read_last(slot.key);
        }
    }

    /// Drops the clients whose replies were held, or whose commands have waited, past the deadline.
    fn poll_deadline(&mut self, cx: &mut Context<'_>) {
        let deadline = self.common.options.release_deadline;
        loop {
            let waits = self.stalled && !self.deferred.is_empty();
            if !waits && !self.flights.is_holding() {
                self.deadline = None;
                return;
            }
            let every = deadline / CHECKS_PER_DEADLINE;
            let timer = self.deadline.get_or_insert_with(|| self.common.env.timer(every));
            if timer.as_mut().poll(cx).is_pending() {
                return;
            }
            self.deadline = None;
            if !planted::on("no_deadline") {
                self.drop_overdue(deadline);
            }
        }
    }

    fn drop_overdue(&mut self, deadline: Duration) {
        let now = self.common.env.now();
        let session = Arc::clone(&self.session);
        let overdue = |since: BootTime| now >= session.counts_from(since).plus(deadline);
        self.drop_guests(|guest| {
            guest.outbox.held_since().is_some_and(overdue) || guest.waits_since.is_some_and(overdue)
        });
    }

    /// Removes a client. Every client leaves this way, so that `owed` stays right.
    fn remove_guest(&mut self, key: usize) -> Guest {
        let guest = self.guests.remove(key);
        self.owed -= guest.outbox.len();
        guest
    }

    fn drop_guests(&mut self, is_dropped: impl Fn(&Guest) -> bool) {
        let dropped = self.guests.iter().filter(|(_, guest)| is_dropped(guest));
        for key in dropped.map(|(key, _)| key).collect::<Vec<_>>() {
            self.remove_guest(key);
        }
    }
}

//! Reads the shared clients, and sends their commands in pipeline batches.
//!
//! Each client's commands are sent in order, whole, and not before their turn.

use super::super::flights::Slot;
use super::super::guest::{Taken, Then};
use super::super::plain::Plain;
use super::clients::{ClientTable, read_into};
use super::receive::SharedConnection;
use super::timer::poll_pause;
use crate::client::thread_state::Common;
use crate::client::turn::Turn;
use crate::hold::{Busy, ServerIs};
use crate::pause::{self, Kind, Writes};
use crate::session::Session;
use crate::watched::Watched;
use bytes::Bytes;
use redoubt_env::Timer;
use redoubt_types::limits::{FLIGHT_BYTES_MAX, FLIGHTS_IN_THE_AIR_MAX, SHARED_FENCE_EVERY};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// Decides when a worker sends a pipeline batch, and fills that batch.
pub(super) struct BatchSender {
    common: Arc<Common>,
    session: Arc<Session>,
    /// The scripts of the batch that is being filled, with their clients.
    scripts: Vec<(Slot, Bytes)>,
    /// Whether the last batch had scripts.
    flew_scripts: bool,
    /// Whether the last batch was sent to check that the server is not busy, because a script waits to be sent.
    probed: bool,
    /// The server's error while a script keeps it busy.
    busy: Watched<Option<Busy>>,
    turn: Turn,
    paused: pause::Watcher,
    /// The commands that a write pause holds back. A client that sends one waits on a dedicated connection.
    held_writes: Option<Arc<Writes>>,
    /// The timer for using an idle connection, so that the server does not close it.
    idle: Option<Timer>,
}

impl BatchSender {
    pub(super) fn new(common: Arc<Common>, session: Arc<Session>) -> Self {
        BatchSender {
            turn: Turn::new(Arc::clone(&session)),
            paused: pause::Watcher::new(Arc::clone(&session), common.env.clone()),
            busy: Watched::new(session.hold.busy()),
            common,
            session,
            scripts: Vec::new(),
            flew_scripts: false,
            probed: false,
            held_writes: None,
            idle: None,
        }
    }

    /// Reads the clients that may be read, and sends their commands as one batch.
    pub(super) fn fly(
        &mut self,
        cx: &mut Context<'_>,
        server: &mut SharedConnection,
        clients: &mut ClientTable,
    ) -> bool {
        let turn = self.turn.poll(cx).is_ready();
        let paused = self.paused.poll(cx);
        self.held_writes = self.paused.held_writes(paused);
        // Send nothing after a script until it has ended, because the server would not read it while the script runs.
        let in_the_air_max = if self.flew_scripts || self.probed {
            1
        } else {
            FLIGHTS_IN_THE_AIR_MAX
        };
        let free = server.outbound.is_empty() && server.flights.in_the_air() < in_the_air_max;
        let can_fly = turn && free && server.link.takes_more();
        let stalled =
            clients
                .queue
                .poll_stall(cx, can_fly, &server.flights, &self.session.hold, &self.common.env);
        let mut progress = false;
        if paused == Some(Kind::All) {
            self.probed = false;
            clients.wait_for_pause();
            if server.flights.in_the_air() == 0 && server.link.takes_more() {
                self.keep_link(cx, server, &clients.plain);
            }
            progress |= clients.end_idle();
        } else if let Some(busy) = self.busy.follow(cx) {
            progress |= clients.refuse_all(&busy, &server.flights);
        } else if can_fly && !stalled {
            // Reading a client may close or move it, which needs another round.
            progress |= !clients.queue.slots().is_empty();
            self.board(server, clients);
            if server.flights.in_the_air() == 0 {
                self.keep_link(cx, server, &clients.plain);
            }
        } else if !clients.queue.slots().is_empty() {
            progress |= stalled && clients.look_ahead();
            progress |= clients.end_idle();
        }
        progress | server.write_link(cx)
    }

    /// Fills a batch from the listed clients, and seals it unless it is empty.
    ///
    /// A script is sent only if the server has just answered. Otherwise it first waits for one barrier. The reason is that another
    /// connection's script may be running, and a `-BUSY` in reply to a script must be held until the running script ends.
    fn board(&mut self, server: &mut SharedConnection, clients: &mut ClientTable) {
        let is_free = self.probed || self.session.hold.server_is(self.common.env.now()) == ServerIs::Free;
        let (mut script_bytes, mut waiting) = (0, Vec::new());
        while server.outbound.len() + script_bytes < FLIGHT_BYTES_MAX
            && let Some(slot) = clients.queue.pop()
        {
            let known = self.scripts.len();
            self.read(server, clients, slot, (!is_free).then_some(&mut waiting));
            script_bytes += self.scripts[known..]
                .iter()
                .map(|(_, script)| script.len())
                .sum::<usize>();
        }
        self.send_scripts(server, clients);
        self.probed = !waiting.is_empty();
        waiting.into_iter().for_each(|slot| clients.defer(slot));
        if self.probed || !server.outbound.is_empty() {
            self.session.pressure.passed(server.outbound.len());
            server.send_fence();
        }
    }

    /// Sends the scripts of a batch, after all its other commands. Their clients are read again for the next batch.
    fn send_scripts(&mut self, server: &mut SharedConnection, clients: &mut ClientTable) {
        if !server.outbound.is_empty() || !self.scripts.is_empty() {
            self.flew_scripts = !self.scripts.is_empty();
        }
        for (slot, script) in std::mem::take(&mut self.scripts) {
            server.outbound.extend_from_slice(&script);
            server.flights.send_script(slot);
            clients.defer(slot);
        }
    }

    /// Sends a barrier on an idle connection, so that the server does not close it.
    fn keep_link(&mut self, cx: &mut Context<'_>, server: &mut SharedConnection, plain: &Plain) {
        // If no client can share this connection, the server may refuse barriers on it.
        let shares = !plain.is_empty();
        if shares && poll_pause(cx, &mut self.idle, &self.common.env, SHARED_FENCE_EVERY) {
            server.send_fence();
        }
    }

    /// Takes as many commands as allowed from a client that was taken off the list. If `scripts_wait` is given, it stops before a script
    /// and adds the client to that list.
    fn read(
        &mut self,
        server: &mut SharedConnection,
        clients: &mut ClientTable,
        slot: Slot,
        mut scripts_wait: Option<&mut Vec<Slot>>,
    ) {
        let Some(guest) = clients.guests.get_mut(slot.key).filter(|g| g.slot == slot) else {
            return;
        };
        guest.deferred = false;
        guest.waits_since = None;
        let waker = Waker::from(Arc::clone(&guest.signal));
        let cx = &mut Context::from_waker(&waker);
        let keyed = self
            .common
            .options
            .clean_reads
            .then(|| self.session.clean.keyed());
        let keyed = keyed.flatten();
        loop {
            guest.is_full = !guest.has_room();
            if guest.is_full {
                // The client is listed again when a reply arrives for it, or when replies are written to it.
                return;
            }
            if server.outbound.len() >= FLIGHT_BYTES_MAX {
                return clients.defer(slot);
            }
            if let Some(waiting) = &mut scripts_wait
                && guest.script_is_next(&clients.plain)
            {
                return waiting.push(slot);
            }
            match guest.take(
                &clients.plain,
                &self.session.peers,
                keyed,
                self.held_writes.as_deref(),
            ) {
                Taken::Command(bytes, _, true) => {
                    guest.unanswered += 1;
                    return self.scripts.push((slot, bytes));
                }
                Taken::Command(bytes, instead, false) => {
                    server.outbound.extend_from_slice(&bytes);
                    guest.unanswered += 1;
                    server.flights.send(slot, instead);
                }
                Taken::Read(bytes, keys) => {
                    server.outbound.extend_from_slice(&bytes);
                    guest.unanswered += 1;
                    server.flights.send_read(slot, keys);
                }
                Taken::Stopped if guest.may_go() => return clients.let_go(slot),
                Taken::Stopped => return,
                Taken::Incomplete if clients.draining => {
                    guest.then = Then::Ends;
                    if guest.may_go() {
                        clients.let_go(slot);
                    }
                    return;
                }
                Taken::Incomplete => match read_into(guest, &mut clients.scratch, cx) {
                    Poll::Ready(Some(0)) => guest.then = Then::Ends,
                    Poll::Ready(Some(_)) => {}
                    Poll::Ready(None) => {
                        clients.remove_guest(slot.key);
                        return;
                    }
                    Poll::Pending => return,
                },
            }
        }
    }
}

//! Opens, reads and writes the worker's connection to the server.
//!
//! When the connection is lost, every client that waits for a reply on it is dropped.

use super::super::flights::{Arrived, Flights, OutOfStep};
use super::super::link::Link;
use super::clients::ClientTable;
use crate::client::protocol::Protocol;
use crate::client::thread_state::Common;
use crate::hold::{BatchId, Horizon};
use crate::session::{EndReason, Mark, Session};
use crate::upstream::fence::{Meaning, Patience, meaning_of};
use bytes::{Buf, BytesMut};
use redoubt_env::{Env, planted};
use redoubt_resp::reply::Value;
use redoubt_types::BootTime;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The reply to a barrier.
struct Fence {
    flight: BatchId,
    answer: Value,
    /// How much had been forwarded when the barrier was sent.
    asked: Mark,
}

/// A worker's connection to the server, with the pipeline batches that were sent on it.
pub(super) struct SharedConnection {
    env: Env,
    session: Arc<Session>,
    /// The RESP version of this worker's clients.
    pub(super) protocol: Protocol,
    pub(super) link: Link,
    pub(super) flights: Flights,
    /// The bytes that the server has not taken yet.
    pub(super) outbound: BytesMut,
    patience: Patience,
}

impl SharedConnection {
    /// Creates the connection's state. [`SharedConnection::make_link`] opens the connection.
    pub(super) fn new(common: &Common, session: Arc<Session>, protocol: Protocol, horizon: Horizon) -> Self {
        SharedConnection {
            env: common.env.clone(),
            session,
            protocol,
            link: Link::Unasked,
            flights: Flights::new(horizon),
            outbound: BytesMut::new(),
            patience: Patience::new(common.options.fence_failing_max),
        }
    }

    /// Opens the connection, or reads it and processes the server's replies.
    pub(super) fn read_link(&mut self, cx: &mut Context<'_>, clients: &mut ClientTable) -> bool {
        if let Poll::Ready((plain, keyed)) = self.link.poll_made(cx) {
            clients.plain = plain;
            self.session.clean.set_keyed(keyed);
            if self.flights.wants_fence() {
                self.send_fence();
            }
            return true;
        }
        let Some(conn) = self.link.conn() else {
            return false;
        };
        let mut buffer = ReadBuf::new(&mut clients.scratch);
        match Pin::new(conn).poll_read(cx, &mut buffer) {
            Poll::Pending => return false,
            Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {}
            Poll::Ready(_) => {
                self.lose_link("it was closed", clients);
                return true;
            }
        }
        // Read the clock after receiving: H14 counts from this time.
        let now = self.env.now();
        let (mut fences, mut may_go_on) = (Vec::new(), Vec::new());
        let guests = &mut clients.guests;
        let taken = self
            .flights
            .received(buffer.filled(), now, |arrived| match arrived {
                Arrived::Reply(piece) => {
                    let slot = piece.slot();
                    if let Some(guest) = guests.get_mut(slot.key).filter(|g| g.slot == slot) {
                        guest.receive(piece);
                        guest.update_charge(&self.env);
                        clients.owed += piece.bytes.len();
                        if guest.is_full && guest.has_room() {
                            guest.is_full = false;
                            may_go_on.push(slot);
                        }
                    }
                }
                Arrived::Fence(flight, answer, asked) => fences.push(Fence {
                    flight,
                    answer,
                    asked,
                }),
            });
        for slot in may_go_on {
            clients.defer(slot);
        }
        if let Err(error) = taken {
            return self.fall_out_of_step(&error, now, clients);
        }
        fences
            .into_iter()
            .all(|fence| self.take_fence(&fence, now, clients))
    }

    /// Processes the reply to a barrier. Returns false if that has ended the session.
    fn take_fence(&mut self, fence: &Fence, now: BootTime, clients: &mut ClientTable) -> bool {
        let meaning = match planted::held("pause_before_fence") {
            // Act as if the server were unreachable, so that the barrier is repeated.
            true => Meaning::NotYet,
            false => meaning_of(&self.session, &fence.answer),
        };
        meaning.record(&self.session, fence.asked, now);
        if let Meaning::Busy(_) = meaning {
            // Replies that depend on no data may leave.
            for slot in self.flights.slots_until(fence.flight) {
                clients.serve(slot, &self.flights);
            }
        }
        let fenced = match self.patience.point(meaning, now) {
            Ok(Some(point)) => {
                self.session.pressure.written(point, fence.asked.passed);
                let round = self.session.hold.begin_round();
                let fenced = self.flights.fenced(fence.flight, point, now, round);
                self.session.hold.note_fence(now);
                fenced.map_err(|e| EndReason::ServerChanged(e.to_string()))
            }
            Ok(None) => Ok(()),
            Err(reason) => Err(reason),
        };
        fenced.map_err(|reason| self.session.end(reason)).is_ok()
    }

    /// Handles replies that no longer match their commands. All replies since the last barrier are discarded.
    fn fall_out_of_step(&mut self, error: &OutOfStep, now: BootTime, clients: &mut ClientTable) -> bool {
        tracing::warn!(%error, "the connection that clients share is out of step");
        for slot in self.flights.distrust() {
            clients.drop_guest(slot);
        }
        self.lose_link("it is out of step", clients);
        // Don't wait for ever for a server that never answers a barrier properly.
        match self.patience.point(Meaning::Failed(error.to_string()), now) {
            Ok(_) => true,
            Err(reason) => {
                self.session.end(reason);
                false
            }
        }
    }

    /// Drops the clients whose commands have an unknown outcome, and starts opening another connection.
    fn lose_link(&mut self, why: &str, clients: &mut ClientTable) {
        tracing::info!(why, "the connection that clients share is lost");
        self.flights.cut();
        self.outbound.clear();
        clients.drop_guests(|guest| guest.unanswered > 0);
        // Drop the spares too. An administrator kills this connection after giving the user `default` a password, and older connections
        // would still work without that password.
        clients.departures.spares.clear();
        self.make_link();
    }

    /// Starts opening a connection.
    pub(super) fn make_link(&mut self) {
        let (session, env) = (Arc::clone(&self.session), self.env.clone());
        self.link = Link::make(session, self.protocol, env);
    }

    /// Ends a batch, or repeats the barrier of a completed one.
    pub(super) fn send_fence(&mut self) {
        let asked = self.session.mark(self.env.now());
        self.flights.seal(asked, &mut self.outbound);
    }

    pub(super) fn write_link(&mut self, cx: &mut Context<'_>) -> bool {
        let mut progress = false;
        while !self.outbound.is_empty() {
            let Some(conn) = self.link.conn() else {
                break;
            };
            match Pin::new(conn).poll_write(cx, &self.outbound) {
                Poll::Ready(Ok(n)) if n > 0 => {
                    self.outbound.advance(n);
                    progress = true;
                }
                Poll::Ready(_) => {
                    // The server's replies from before it closed must still be read.
                    self.outbound.clear();
                    self.link.stop_writing();
                    return true;
                }
                Poll::Pending => break,
            }
        }
        progress
    }
}

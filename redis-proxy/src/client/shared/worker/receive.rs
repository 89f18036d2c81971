//! Opens and reads the worker's connection to the server.
//!
//! When the connection is lost, every client that waits for a reply on it is dropped.

use super::super::flights::{Arrived, OutOfStep, Slot};
use super::super::link::Link;
use super::Worker;
use crate::hold::BatchId;
use crate::session::{EndReason, Mark};
use crate::upstream::fence::{Meaning, meaning_of};
use redoubt_env::planted;
use redoubt_resp::reply::Value;
use redoubt_types::BootTime;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, ReadBuf};

/// The reply to a barrier.
struct Fence {
    flight: BatchId,
    answer: Value,
    /// The mark of what had been forwarded when the barrier was sent.
    asked: Mark,
}

impl Worker {
    /// Opens the connection, or reads it and processes the server's replies.
    pub(super) fn read_link(&mut self, cx: &mut Context<'_>) -> bool {
        if let Poll::Ready((plain, keyed)) = self.link.poll_made(cx) {
            self.plain = plain;
            self.session.clean.set_keyed(keyed);
            if self.flights.wants_fence() {
                self.send_fence();
            }
            return true;
        }
        let Some(conn) = self.link.conn() else {
            return false;
        };
        let mut buffer = ReadBuf::new(&mut self.scratch);
        match Pin::new(conn).poll_read(cx, &mut buffer) {
            Poll::Pending => return false,
            Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {}
            Poll::Ready(_) => {
                self.lose_link("it was closed");
                return true;
            }
        }
        // Read the clock after receiving: H14 counts from this time.
        let now = self.common.env.now();
        let (mut fences, mut may_go_on) = (Vec::new(), Vec::new());
        let guests = &mut self.guests;
        let taken = self
            .flights
            .received(buffer.filled(), now, |arrived| match arrived {
                Arrived::Reply(piece) => {
                    let slot = piece.slot();
                    if let Some(guest) = guests.get_mut(slot.key).filter(|g| g.slot == slot) {
                        guest.receive(piece);
                        guest.update_charge(&self.common.env);
                        self.owed += piece.bytes.len();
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
            self.defer(slot);
        }
        if let Err(error) = taken {
            return self.fall_out_of_step(&error, now);
        }
        fences.into_iter().all(|fence| self.take_fence(&fence, now))
    }

    /// Processes the reply to a barrier. Returns false if that has ended the session.
    fn take_fence(&mut self, fence: &Fence, now: BootTime) -> bool {
        let meaning = match planted::held("pause_before_fence") {
            // Act as if the server were unreachable, so that the barrier is repeated.
            true => Meaning::NotYet,
            false => meaning_of(&self.session, &fence.answer),
        };
        self.session.asked(&meaning, fence.asked, now);
        if let Meaning::Busy(_) = meaning {
            // Replies that depend on no data may leave.
            for slot in self.flights.slots_until(fence.flight) {
                self.serve(slot);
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
    fn fall_out_of_step(&mut self, error: &OutOfStep, now: BootTime) -> bool {
        tracing::warn!(%error, "the connection that clients share is out of step");
        for slot in self.flights.distrust() {
            self.drop_guest(slot);
        }
        self.lose_link("it is out of step");
        // Don't wait for ever for a server that never answers a barrier properly.
        match self.patience.point(Meaning::Failed(error.to_string()), now) {
            Ok(_) => true,
            Err(reason) => {
                self.session.end(reason);
                false
            }
        }
    }

    /// Drops a client at once, if it is still there.
    pub(super) fn drop_guest(&mut self, slot: Slot) {
        if self.guests.get(slot.key).is_some_and(|g| g.slot == slot) {
            self.remove_guest(slot.key);
        }
    }

    /// Drops the clients whose commands have an unknown outcome, and starts opening another connection.
    fn lose_link(&mut self, why: &str) {
        tracing::info!(why, "the connection that clients share is lost");
        self.flights.cut();
        self.outbound.clear();
        self.drop_guests(|guest| guest.unanswered > 0);
        // An administrator ends this connection after giving `default` a password. Older connections would still need none.
        self.spares.clear();
        self.sparing = None;
        self.make_link();
    }

    /// Starts opening a connection.
    pub(super) fn make_link(&mut self) {
        let (session, env) = (Arc::clone(&self.session), self.common.env.clone());
        self.link = Link::make(session, self.protocol, env);
    }
}

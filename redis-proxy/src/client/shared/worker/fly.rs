//! Flights begin here: clients are read, and what they say is sent.
//!
//! Promises that each client's commands are sent in order, whole, and none before its turn; and that who waits because
//! nothing can be sent is still listened to, if only to learn that it needs a connection of its own, or is gone.

use super::super::flights::Slot;
use super::super::guest::{Guest, Taken, Then};
use super::Worker;
use crate::hold::{Busy, ServerIs};
use crate::pause::Kind;
use bytes::Buf;
use redoubt_env::Timer;
use redoubt_types::limits::{
    CLIENT_READ_BYTES_MIN, FLIGHT_BYTES_MAX, FLIGHTS_IN_THE_AIR_MAX, SHARED_FENCE_EVERY, STALL_AFTER,
};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

impl Worker {
    /// Reads those that may be read, and sends what they say as one flight.
    pub(super) fn fly(&mut self, cx: &mut Context<'_>) -> bool {
        let turn = self.turn.poll(cx).is_ready();
        let paused = self.paused.poll(cx);
        self.held_writes = self.paused.held_writes(paused);
        // Nothing follows a script before that has ended: the server would not read it while the script keeps it busy.
        let in_the_air_max = if self.flew_scripts || self.probed {
            1
        } else {
            FLIGHTS_IN_THE_AIR_MAX
        };
        let free = self.outbound.is_empty() && self.flights.in_the_air() < in_the_air_max;
        let can_fly = turn && free && self.link.takes_more();
        let stalled = self.poll_stall(cx, can_fly);
        let mut progress = false;
        if paused == Some(Kind::All) {
            self.probed = false;
            self.wait_for_pause(cx);
            progress |= self.end_idle();
        } else if let Some(busy) = self.busy.follow(cx) {
            // Each once: who has more to say is listed again.
            for _ in 0..self.deferred.len() {
                if let Some(slot) = self.deferred.pop_front() {
                    progress |= self.refuse(slot, &busy);
                }
            }
            self.ahead.clear();
            self.ahead.extend(&self.deferred);
        } else if can_fly && !stalled {
            // Those that are read may be let go, which is to be looked at.
            progress |= !self.deferred.is_empty();
            self.board();
            if self.flights.in_the_air() == 0 {
                self.keep_link(cx);
            }
        } else if !self.deferred.is_empty() {
            progress |= stalled && self.look_ahead();
            progress |= self.end_idle();
        }
        progress | self.write_link(cx)
    }

    /// Fills a flight from the listed clients, and seals it unless it is empty.
    ///
    /// A script waits for one fence unless the server has just answered. Another connection's script may be running, and a
    /// `-BUSY` in reply to a script must be held until that ends.
    fn board(&mut self) {
        let is_free = self.probed || self.session.hold.server_is(self.common.env.now()) == ServerIs::Free;
        let (mut script_bytes, mut waiting) = (0, Vec::new());
        while self.outbound.len() + script_bytes < FLIGHT_BYTES_MAX
            && let Some(slot) = self.deferred.pop_front()
        {
            let known = self.scripts.len();
            self.read(slot, (!is_free).then_some(&mut waiting));
            script_bytes += self.scripts[known..]
                .iter()
                .map(|(_, script)| script.len())
                .sum::<usize>();
        }
        self.send_scripts();
        self.probed = !waiting.is_empty();
        waiting.into_iter().for_each(|slot| self.defer(slot));
        if self.probed || !self.outbound.is_empty() {
            self.session.pressure.passed(self.outbound.len());
            self.send_fence();
        }
    }

    /// Answers what a client that is not listed any more has to say as the busy server does, which gets nothing of it: the
    /// script may be on the very connection that clients share, and nobody's commands are to wait behind it. What came after the
    /// server was asked is listed again, until it has said once more that it is busy. Returned is whether anything was done.
    fn refuse(&mut self, slot: Slot, busy: &Busy) -> bool {
        let Some(guest) = self.guests.get_mut(slot.key).filter(|g| g.slot == slot) else {
            return false;
        };
        guest.deferred = false;
        guest.waits_since = None;
        if guest.unanswered > 0 {
            // It is looked at again when it has been answered.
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
            self.serve(slot);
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
            self.serve(slot);
        }
        true
    }

    /// Nobody is read while clients have paused each other: what they say may wait for any time.
    fn wait_for_pause(&mut self, cx: &mut Context<'_>) {
        for slot in &self.deferred {
            if let Some(guest) = self.guests.get_mut(slot.key).filter(|g| g.slot == *slot) {
                guest.waits_since = None;
            }
        }
        if self.flights.in_the_air() == 0 && self.link.takes_more() {
            self.keep_link(cx);
        }
    }

    /// Sends the scripts of a flight, behind everything else in it. Who has sent one is read on with the next flight.
    fn send_scripts(&mut self) {
        if !self.outbound.is_empty() || !self.scripts.is_empty() {
            self.flew_scripts = !self.scripts.is_empty();
        }
        for (slot, script) in std::mem::take(&mut self.scripts) {
            self.outbound.extend_from_slice(&script);
            self.flights.send_script(slot);
            self.defer(slot);
        }
    }

    /// Ends a flight, or asks again for the fence of one that has landed.
    pub(super) fn send_fence(&mut self) {
        let asked = self.session.mark(self.common.env.now());
        self.flights.seal(asked, &mut self.outbound);
    }

    /// Asks for a fence on a connection that has been idle, lest the server close it.
    fn keep_link(&mut self, cx: &mut Context<'_>) {
        // Where nothing is shared, it may be that no fence would be given.
        let shares = !self.plain.is_empty();
        if shares && self.poll_pause(cx, |worker| &mut worker.idle, SHARED_FENCE_EVERY) {
            self.send_fence();
        }
    }

    /// Whether the pause that is kept in `timer` is over; it begins when there is none.
    fn poll_pause(
        &mut self,
        cx: &mut Context<'_>,
        timer: impl Fn(&mut Self) -> &mut Option<Timer>,
        pause: Duration,
    ) -> bool {
        let env = self.common.env.clone();
        let waiting = timer(self).get_or_insert_with(|| env.timer(pause));
        let over = waiting.as_mut().poll(cx).is_ready();
        if over {
            *timer(self) = None;
        }
        over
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
                    // What the server sent before it closed is still to be read.
                    self.outbound.clear();
                    self.link.stop_writing();
                    return true;
                }
                Poll::Pending => break,
            }
        }
        progress
    }

    /// Takes commands of a client that is not listed any more, as many as there may be. With `scripts_wait`, it stops at a script
    /// and adds the client there.
    fn read(&mut self, slot: Slot, mut scripts_wait: Option<&mut Vec<Slot>>) {
        let Some(guest) = self.guests.get_mut(slot.key).filter(|g| g.slot == slot) else {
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
                // It is looked at again when it has been answered, or written to.
                return;
            }
            if self.outbound.len() >= FLIGHT_BYTES_MAX {
                return self.defer(slot);
            }
            if let Some(waiting) = &mut scripts_wait
                && guest.script_is_next(&self.plain)
            {
                return waiting.push(slot);
            }
            match guest.take(
                &self.plain,
                &self.session.peers,
                keyed,
                self.held_writes.as_deref(),
            ) {
                Taken::Command(bytes, _, true) => {
                    guest.unanswered += 1;
                    return self.scripts.push((slot, bytes));
                }
                Taken::Command(bytes, instead, false) => {
                    self.outbound.extend_from_slice(&bytes);
                    guest.unanswered += 1;
                    self.flights.send(slot, instead);
                }
                Taken::Read(bytes, keys) => {
                    self.outbound.extend_from_slice(&bytes);
                    guest.unanswered += 1;
                    self.flights.send_read(slot, keys);
                }
                Taken::Stopped if guest.may_go() => return self.let_go(slot),
                Taken::Stopped => return,
                Taken::Incomplete if self.draining => {
                    guest.then = Then::Ends;
                    if guest.may_go() {
                        self.let_go(slot);
                    }
                    return;
                }
                Taken::Incomplete => match read_into(guest, &mut self.scratch, cx) {
                    Poll::Ready(Some(0)) => guest.then = Then::Ends,
                    Poll::Ready(Some(_)) => {}
                    Poll::Ready(None) => {
                        self.remove_guest(slot.key);
                        return;
                    }
                    Poll::Pending => return,
                },
            }
        }
    }

    /// Whether it takes longer than it should that a flight lands, or that one can begin: a script keeps the server busy, or the
    /// connection is being made. Nothing is sent behind such a flight: it would wait for as long as the script runs.
    fn poll_stall(&mut self, cx: &mut Context<'_>, can_fly: bool) -> bool {
        let landed = self.flights.landed();
        let waits = self.flights.in_the_air() > 0 || (!can_fly && !self.deferred.is_empty());
        if !waits {
            (self.stalled, self.stall_landed, self.stall) = (false, None, None);
            return false;
        }
        if self.stalled && self.stall_landed == Some(landed) {
            return true;
        }
        self.stalled = false;
        while self.poll_pause(cx, |worker| &mut worker.stall, STALL_AFTER) {
            if self.stall_landed == Some(landed) {
                self.stalled = true;
                // It may be a script that keeps the server busy, on this very connection.
                self.session.hold.ask_for_fence();
                self.ahead.clear();
                self.ahead.extend(&self.deferred);
                return true;
            }
            // Something has come since: it begins anew.
            self.stall_landed = Some(landed);
        }
        false
    }

    /// Listens to those who have to wait in a stall.
    fn look_ahead(&mut self) -> bool {
        let ahead = std::mem::take(&mut self.ahead);
        for slot in &ahead {
            self.look(*slot);
        }
        !ahead.is_empty()
    }

    /// Reads a little of a client that has to wait. What it says counts for the deadline as an answer does. Whoever sent it may
    /// be gone long since, and nothing of it has been executed.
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
                // It is seen again when what came before it was taken.
                Some(0) => break,
                Some(_) => {}
                None => {
                    self.remove_guest(slot.key);
                    return;
                }
            }
        }
        // Before the server's commands are known nothing is plain, which is no reason to move.
        if guest.unanswered == 0 && !self.plain.is_empty() {
            guest.look(&self.plain);
        }
        if guest.may_go() {
            return self.let_go(slot);
        }
        // Behind an answer of its own it waits as long as that takes, as it would at the server.
        if guest.unanswered == 0 && (!guest.input.is_empty() || guest.next.is_some()) {
            guest.waits_since.get_or_insert(self.common.env.now());
        }
    }
}

/// Reads into a client's input. The number of bytes; 0 at its end, `None` when its connection has failed.
pub(super) fn read_into(guest: &mut Guest, scratch: &mut [u8], cx: &mut Context<'_>) -> Poll<Option<usize>> {
    let mut buffer = ReadBuf::new(scratch);
    Pin::new(&mut guest.conn).poll_read(cx, &mut buffer).map(|read| {
        read.ok().map(|()| {
            guest.input.extend_from_slice(buffer.filled());
            buffer.filled().len()
        })
    })
}

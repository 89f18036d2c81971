//! Reads the shared clients, and sends their commands in pipeline batches.
//!
//! Each client's commands are sent in order, whole, and not before their turn. While nothing can be sent, a waiting client is still read,
//! to detect that it needs a dedicated connection or has left.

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
    /// Reads the clients that may be read, and sends their commands as one batch.
    pub(super) fn fly(&mut self, cx: &mut Context<'_>) -> bool {
        let turn = self.turn.poll(cx).is_ready();
        let paused = self.paused.poll(cx);
        self.held_writes = self.paused.held_writes(paused);
        // Send nothing after a script until it has ended, because the server would not read it while the script runs.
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
            // Visit each client once. A client with more input is listed again.
            for _ in 0..self.deferred.len() {
                if let Some(slot) = self.deferred.pop_front() {
                    progress |= self.refuse(slot, &busy);
                }
            }
            self.ahead.clear();
            self.ahead.extend(&self.deferred);
        } else if can_fly && !stalled {
            // Reading a client may close or move it, which needs another round.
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

    /// Fills a batch from the listed clients, and seals it unless it is empty.
    ///
    /// A script waits for one barrier unless the server has just answered. Another connection's script may be running, and a `-BUSY` in
    /// reply to a script must be held until that ends.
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

    /// Refuses the commands of a client that was taken off the list, as the busy server would. The server gets none of them, because the
    /// script may be running on the shared connection, and no command should wait behind it. Input that arrived after the last barrier
    /// waits until the server reports again that it is busy. Returns whether it made progress.
    fn refuse(&mut self, slot: Slot, busy: &Busy) -> bool {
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

    /// Waits out a CLIENT PAUSE. No client is read, and their commands have no deadline.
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

    /// Sends the scripts of a batch, after all its other commands. Their clients are read again for the next batch.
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

    /// Ends a batch, or repeats the barrier of a completed one.
    pub(super) fn send_fence(&mut self) {
        let asked = self.session.mark(self.common.env.now());
        self.flights.seal(asked, &mut self.outbound);
    }

    /// Sends a barrier on an idle connection, so that the server does not close it.
    fn keep_link(&mut self, cx: &mut Context<'_>) {
        // If no client shares, the server may refuse barriers on this connection.
        let shares = !self.plain.is_empty();
        if shares && self.poll_pause(cx, |worker| &mut worker.idle, SHARED_FENCE_EVERY) {
            self.send_fence();
        }
    }

    /// Whether `timer` has expired. Starts it with `pause` if it is not running.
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

    /// Takes as many commands as allowed from a client that was taken off the list. With `scripts_wait`, it stops at a script and adds the
    /// client there.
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
                // The client is listed again after it gets a reply or a write.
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

    /// Whether completing or starting a batch takes too long, because a script keeps the server busy or the connection is being opened.
    /// Nothing is sent behind a stalled batch, since it would wait as long as the script runs.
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
                // A script may be keeping the server busy, even on this connection.
                self.session.hold.ask_for_fence();
                self.ahead.clear();
                self.ahead.extend(&self.deferred);
                return true;
            }
            // A batch has completed since the timer was set, so start again.
            self.stall_landed = Some(landed);
        }
        false
    }

    /// Reads ahead on the clients that wait during a stall.
    fn look_ahead(&mut self) -> bool {
        let ahead = std::mem::take(&mut self.ahead);
        for slot in &ahead {
            self.look(*slot);
        }
        !ahead.is_empty()
    }

    /// Reads a little from a waiting client. Its commands count for the deadline, as held replies do. The client may have left long ago,
    /// and none of them has been executed.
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
                // The close is read again after the earlier bytes were taken.
                Some(0) => break,
                Some(_) => {}
                None => {
                    self.remove_guest(slot.key);
                    return;
                }
            }
        }
        // Until the server's commands are known, none is plain. That is no reason to move.
        if guest.unanswered == 0 && !self.plain.is_empty() {
            guest.look(&self.plain);
        }
        if guest.may_go() {
            return self.let_go(slot);
        }
        // A client that waits for its own earlier reply has no deadline, as at the server.
        if guest.unanswered == 0 && (!guest.input.is_empty() || guest.next.is_some()) {
            guest.waits_since.get_or_insert(self.common.env.now());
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

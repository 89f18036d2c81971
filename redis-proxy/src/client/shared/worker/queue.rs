//! Queues the shared clients that wait to send, and detects when sending stalls.

use super::super::flights::{Flights, Slot};
use super::super::guest::Guest;
use super::timer::poll_pause;
use crate::hold::Hold;
use redoubt_env::{Env, Timer};
use redoubt_types::limits::STALL_AFTER;
use std::collections::VecDeque;
use std::task::Context;

/// The clients of one worker that wait to send.
#[derive(Default)]
pub(super) struct SendQueue {
    /// The clients that wait to send, in the order in which they will be read.
    deferred: VecDeque<Slot>,
    /// The timer that detects a stall. `stall_landed` is the number of completed batches when it was set.
    stall: Option<Timer>,
    stall_landed: Option<u64>,
    /// Whether sending has been blocked for unusually long. The worker then reads a little from waiting clients, without sending it.
    stalled: bool,
    /// The clients to read ahead during a stall.
    ahead: Vec<Slot>,
}

impl SendQueue {
    /// Adds a client at the end, unless it is in the queue already.
    pub(super) fn push(&mut self, guest: &mut Guest) {
        if !guest.deferred {
            guest.deferred = true;
            self.deferred.push_back(guest.slot);
        }
        if self.stalled {
            // The client has input, which may be the command that ends the stall.
            self.ahead.push(guest.slot);
        }
    }

    /// Takes the first client. The caller must clear that client's `deferred` flag.
    pub(super) fn pop(&mut self) -> Option<Slot> {
        self.deferred.pop_front()
    }

    /// Returns the waiting clients. Some of them may have left since they were added.
    pub(super) fn slots(&self) -> &VecDeque<Slot> {
        &self.deferred
    }

    /// Whether any client waits during a stall.
    pub(super) fn has_stalled_clients(&self) -> bool {
        self.stalled && !self.deferred.is_empty()
    }

    /// Marks all waiting clients to be read ahead.
    pub(super) fn mark_all_ahead(&mut self) {
        self.ahead.clear();
        self.ahead.extend(&self.deferred);
    }

    /// Takes the clients that must be read ahead.
    pub(super) fn take_ahead(&mut self) -> Vec<Slot> {
        std::mem::take(&mut self.ahead)
    }

    /// Whether completing or starting a batch takes too long, because a script keeps the server busy or the connection is being opened.
    /// Nothing is sent behind a stalled batch, since it would wait as long as the script runs.
    pub(super) fn poll_stall(
        &mut self,
        cx: &mut Context<'_>,
        can_fly: bool,
        flights: &Flights,
        hold: &Hold,
        env: &Env,
    ) -> bool {
        let landed = flights.landed();
        let waits = flights.in_the_air() > 0 || (!can_fly && !self.deferred.is_empty());
        if !waits {
            (self.stalled, self.stall_landed, self.stall) = (false, None, None);
            return false;
        }
        if self.stalled && self.stall_landed == Some(landed) {
            return true;
        }
        self.stalled = false;
        while poll_pause(cx, &mut self.stall, env, STALL_AFTER) {
            if self.stall_landed == Some(landed) {
                self.stalled = true;
                // A script may be keeping the server busy, even on this connection.
                hold.ask_for_fence();
                self.mark_all_ahead();
                return true;
            }
            // A batch has completed since the timer was set, so start again.
            self.stall_landed = Some(landed);
        }
        false
    }
}

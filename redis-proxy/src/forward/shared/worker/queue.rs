//! Queues the shared clients that wait to send, and detects when sending stalls.

use super::timer::poll_timer;
use crate::forward::shared::client::SharedClient;
use crate::forward::shared::pipeline::{ClientKey, Pipeline};
use crate::hold::Hold;
use redoubt_env::{Env, Timer};
use redoubt_types::limits::STALL_AFTER;
use std::collections::VecDeque;
use std::task::Context;

/// The clients of one worker that wait to send.
#[derive(Default)]
pub(super) struct SendQueue {
    /// The clients that wait to send, in the order in which they will be read.
    deferred: VecDeque<ClientKey>,
    /// The timer that detects a stall. `completed_at_stall` is the number of completed batches when it was set.
    stall: Option<Timer>,
    completed_at_stall: Option<u64>,
    /// Whether sending has been blocked for unusually long. The worker then reads a little from waiting clients, without sending it.
    stalled: bool,
    /// The clients to read ahead during a stall.
    read_ahead_list: Vec<ClientKey>,
}

impl SendQueue {
    /// Adds a client at the end, unless it is in the queue already.
    pub(super) fn push(&mut self, client: &mut SharedClient) {
        if !client.deferred {
            client.deferred = true;
            self.deferred.push_back(client.slot);
        }
        if self.stalled {
            // The client has input, which may be the command that ends the stall.
            self.read_ahead_list.push(client.slot);
        }
    }

    /// Takes the first client. The caller must clear that client's `deferred` flag.
    pub(super) fn pop(&mut self) -> Option<ClientKey> {
        self.deferred.pop_front()
    }

    /// Returns the waiting clients. Some of them may have left since they were added.
    pub(super) fn slots(&self) -> &VecDeque<ClientKey> {
        &self.deferred
    }

    /// Whether any client waits during a stall.
    pub(super) fn has_stalled_clients(&self) -> bool {
        self.stalled && !self.deferred.is_empty()
    }

    /// Marks all waiting clients to be read ahead.
    pub(super) fn mark_all_ahead(&mut self) {
        self.read_ahead_list.clear();
        self.read_ahead_list.extend(&self.deferred);
    }

    /// Takes the clients that must be read ahead.
    pub(super) fn take_ahead(&mut self) -> Vec<ClientKey> {
        std::mem::take(&mut self.read_ahead_list)
    }

    /// Whether completing or starting a batch takes too long, because a script keeps the server busy or the connection is being opened.
    /// Nothing is sent behind a stalled batch, since it would wait as long as the script runs.
    pub(super) fn poll_stall(
        &mut self,
        cx: &mut Context<'_>,
        can_send: bool,
        pipeline: &Pipeline,
        hold: &Hold,
        env: &Env,
    ) -> bool {
        let completed = pipeline.completed_batches();
        let waits = pipeline.batches_in_flight() > 0 || (!can_send && !self.deferred.is_empty());
        if !waits {
            (self.stalled, self.completed_at_stall, self.stall) = (false, None, None);
            return false;
        }
        if self.stalled && self.completed_at_stall == Some(completed) {
            return true;
        }
        self.stalled = false;
        while poll_timer(cx, &mut self.stall, env, STALL_AFTER) {
            if self.completed_at_stall == Some(completed) {
                self.stalled = true;
                // A script may be keeping the server busy, even on this connection.
                hold.request_barrier();
                self.mark_all_ahead();
                return true;
            }
            // A batch has completed since the timer was set, so start again.
            self.completed_at_stall = Some(completed);
        }
        false
    }
}

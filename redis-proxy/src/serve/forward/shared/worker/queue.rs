//! Queues the clients that wait to send commands on a shared connection to the server, and detects when sending stalls.

use super::timer::poll_timer;
use crate::serve::forward::shared::client::SharedClient;
use crate::serve::forward::shared::pipeline::{ClientKey, Pipeline};
use crate::session::hold::Hold;
use redoubt_env::{Env, Timer};
use redoubt_types::limits::STALL_AFTER;
use std::collections::VecDeque;
use std::task::Context;

/// The clients of one worker that wait to send.
#[derive(Default)]
pub(super) struct SendQueue {
    /// The clients that wait to send, in the order in which they will be read.
    deferred: VecDeque<ClientKey>,
    /// The timer that detects a stall. `completed_at_stall` is the number of batches that had completed when the timer was set.
    stall: Option<Timer>,
    completed_at_stall: Option<u64>,
    /// Whether sending has been blocked for unusually long. The worker then reads ahead: it reads a few bytes from each waiting client, but
    /// does not send those bytes to the server. In this way it finds a command that could end the stall, such as `SCRIPT KILL`.
    stalled: bool,
    /// The clients from which the worker must read ahead during a stall.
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
            // The client has input, which may be a command that ends the stall, such as `SCRIPT KILL`.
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

    /// Records that the worker must read ahead from all waiting clients.
    pub(super) fn mark_all_ahead(&mut self) {
        self.read_ahead_list.clear();
        self.read_ahead_list.extend(&self.deferred);
    }

    /// Takes the list of clients from which the worker must read ahead.
    pub(super) fn take_ahead(&mut self) -> Vec<ClientKey> {
        std::mem::take(&mut self.read_ahead_list)
    }

    /// Returns whether sending has stalled, which means that a batch takes too long to complete or to start. This happens when a script
    /// keeps the server busy, or while the connection is being opened. The worker sends no further batch behind a stalled batch, because
    /// the new batch would also have to wait until the script ends.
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
                // A script may be keeping the server busy, possibly a script that was sent on this connection. So request a barrier, which
                // asks the server for its replication offset. A busy server answers the barrier with a `BUSY` error.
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

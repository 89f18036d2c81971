//! Drains the clients that use shared connections at a handover, or when the proxy stops.
//!
//! The commands that a client has sent before the drain begins are executed and answered. Later commands are not. The proxy closes each
//! client's connection once the client has its replies.

use super::clients::{ClientTable, read_into};
use crate::serve::forward::shared::client::{AfterReplies, SharedClient};
use crate::serve::forward::shared::pipeline::ClientKey;
use crate::serve::keep::ending::Ending;
use redoubt_types::limits::CLIENT_READ_BYTES_MAX;
use std::task::Poll;

impl ClientTable {
    /// Begins to drain: reads what the clients have sent so far. Later input is not read.
    pub(super) fn begin_drain(&mut self) {
        self.draining = true;
        let keys: Vec<usize> = self.clients.iter().map(|(key, _)| key).collect();
        keys.into_iter().for_each(|key| self.read_final_input(key));
    }

    /// Reads what a client has sent so far, and queues the client so that its commands are sent to the server.
    pub(super) fn read_final_input(&mut self, key: usize) {
        let client = &mut self.clients[key];
        // Ignore the end of the input and errors here. If the client has closed its connection or is gone, the next write detects that.
        while client.arrival.input.len() < CLIENT_READ_BYTES_MAX
            && let Poll::Ready(Some(1..)) = read_into(client, &mut self.scratch, &self.common.env)
        {}
        // A client that has ended may wait only for its replies to be read.
        client.waker.wake_by_ref();
        let slot = client.slot;
        self.queue_for_reading(slot);
    }

    /// While draining, closes the clients that have nothing to send. They need not wait for the shared connection.
    pub(super) fn close_idle_clients(&mut self) -> bool {
        self.end_queued_clients(SharedClient::is_idle)
    }

    /// While draining, closes the clients that wait for the end of a `CLIENT PAUSE`. Their waiting commands never run.
    pub(super) fn close_paused_clients(&mut self) -> bool {
        self.end_queued_clients(|_| true)
    }

    fn end_queued_clients(&mut self, is_ended: impl Fn(&SharedClient) -> bool) -> bool {
        if !self.draining {
            return false;
        }
        let clients = &mut self.clients;
        let is_ended = |slot: &&ClientKey| {
            let client = clients.get(slot.key).filter(|c| c.slot == **slot);
            client
                .is_some_and(|client| matches!(client.after_replies, AfterReplies::Stays) && is_ended(client))
        };
        let ended: Vec<ClientKey> = self.queue.slots().iter().filter(is_ended).copied().collect();
        for slot in &ended {
            let client = &mut self.clients[slot.key];
            client.after_replies = AfterReplies::Ends(Ending::Drained);
            if client.may_detach(true) {
                self.close_or_move(*slot);
            }
        }
        !ended.is_empty()
    }
}

//! Handles the clients that wait because their commands can't be sent. This happens when the server is busy, the clients are paused, or
//! sending has stalled.
//!
//! During a stall, the worker still reads from a waiting client. It does so to detect whether the client needs a dedicated connection or
//! has left.

use super::clients::{ClientTable, read_into};
use crate::serve::forward::shared::client::{AfterReplies, ParseOutcome};
use crate::serve::forward::shared::pipeline::{ClientKey, Pipeline};
use crate::serve::keep::ending::Ending;
use crate::session::hold::Busy;
use redoubt_types::limits::CLIENT_READ_BYTES_MIN;
use std::task::Poll;

impl ClientTable {
    /// Refuses the commands of all waiting clients. Returns whether it made progress.
    pub(super) fn refuse_all(&mut self, busy: &Busy, pipeline: &Pipeline) -> bool {
        let mut progress = false;
        // Visit each client only once. A client with more input is added to the queue again.
        for _ in 0..self.queue.slots().len() {
            if let Some(slot) = self.queue.pop() {
                progress |= self.refuse(slot, busy, pipeline);
            }
        }
        self.queue.mark_all_ahead();
        progress
    }

    /// Refuses the commands of a client that was taken from the queue, in the same way as the busy server would. Returns whether it made
    /// progress.
    ///
    /// The commands are not sent to the server. The script that keeps the server busy may be running on the shared connection, and no
    /// command should wait behind that script.
    ///
    /// Input that arrived after `busy.asked_at` is not refused yet, because the server may be free by now. That input waits until the
    /// server reports again that it is busy.
    fn refuse(&mut self, slot: ClientKey, busy: &Busy, pipeline: &Pipeline) -> bool {
        let Some(client) = self.clients.get_mut(slot.key).filter(|c| c.slot == slot) else {
            return false;
        };
        client.deferred = false;
        client.waiting_since = None;
        if client.unanswered > 0 {
            // The client is added to the queue again once it has received its replies.
            client.is_full = true;
            return true;
        }
        // A client that brings a login along moves without any input.
        let was_read = client.last_read_at.is_some() || self.draining || client.arrival.login.is_some();
        if client.last_read_at.is_some_and(|at| at > busy.asked_at) && !self.draining {
            self.queue_for_reading(slot);
            return false;
        }
        let owed = client.outbox.len();
        client.last_read_at = None;
        let has_stopped =
            was_read && !matches!(client.refuse(&self.plain, &busy.says), ParseOutcome::Incomplete);
        self.owed += client.outbox.len() - owed;
        if has_stopped {
            self.serve(slot, pipeline);
            return true;
        }
        let has_new_input = !was_read && (client.next.is_some() || !client.arrival.input.is_empty());
        let has_more = match read_into(client, &mut self.scratch, &self.common.env) {
            _ if self.draining => {
                client.after_replies = AfterReplies::Ends(Ending::Drained);
                false
            }
            Poll::Ready(Some(0)) if !has_new_input => {
                client.after_replies = AfterReplies::Ends(Ending::Closed);
                false
            }
            Poll::Ready(Some(1..)) => true,
            Poll::Ready(None) => {
                self.remove_client(slot.key);
                return true;
            }
            Poll::Ready(Some(0)) | Poll::Pending => has_new_input,
        };
        let is_served = client.outbox.len() > owed || !matches!(client.after_replies, AfterReplies::Stays);
        if has_more {
            client.last_read_at = Some(self.common.env.now());
            self.queue_for_reading(slot);
        }
        if is_served {
            self.serve(slot, pipeline);
        }
        true
    }

    /// Lets the clients wait until a CLIENT PAUSE ends. Meanwhile the worker reads from no client, and the clients' commands have no
    /// deadline.
    pub(super) fn wait_for_pause(&mut self) {
        for slot in self.queue.slots() {
            if let Some(client) = self.clients.get_mut(slot.key).filter(|c| c.slot == *slot) {
                client.waiting_since = None;
            }
        }
    }

    /// Reads a little input from the clients that wait during a stall.
    pub(super) fn read_ahead(&mut self) -> bool {
        let read_ahead_list = self.queue.take_ahead();
        for slot in &read_ahead_list {
            self.read_ahead_of_client(*slot);
        }
        !read_ahead_list.is_empty()
    }

    /// Reads a little input from a waiting client, and starts the deadline for its unsent commands.
    ///
    /// That deadline is the release deadline, which also limits the wait of held replies. It is safe to close the client at the deadline,
    /// because none of its unsent commands has been executed. By then, the client may have left long ago anyway.
    fn read_ahead_of_client(&mut self, slot: ClientKey) {
        let Some(client) = self.clients.get_mut(slot.key).filter(|c| c.slot == slot) else {
            return;
        };
        while !self.draining
            && client.arrival.input.len() < CLIENT_READ_BYTES_MIN
            && let Poll::Ready(read) = read_into(client, &mut self.scratch, &self.common.env)
        {
            match read {
                Some(0) if client.is_idle() => {
                    client.after_replies = AfterReplies::Ends(Ending::Closed);
                    return self.close_or_move(slot);
                }
                // The client has closed its side. A later read will report the close again, after the buffered input has been handled.
                Some(0) => break,
                Some(_) => {}
                None => return self.drop_client(slot),
            }
        }
        // Until the proxy knows the server's commands, `self.plain` is empty, and every command would seem to need a dedicated connection.
        // So don't inspect the client's command before then.
        if client.unanswered == 0 && !self.plain.is_empty() {
            client.peek_command(&self.plain);
        }
        if client.may_detach(self.draining) {
            return self.close_or_move(slot);
        }
        // A client that waits for the reply to its own earlier command gets no deadline. A stock server would set no deadline either.
        if client.unanswered == 0 && (!client.arrival.input.is_empty() || client.next.is_some()) {
            client.waiting_since.get_or_insert(self.common.env.now());
        }
    }
}

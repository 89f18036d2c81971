//! Keeps the clients of one worker, and writes their released replies.
//!
//! Commands go to the server in batches. Each batch ends with a *barrier*, a request for the server's replication offset. The proxy holds
//! the batch's replies until they are safe to send, normally until the journal has committed that offset, and then *releases* them. A
//! client that must leave the worker first waits for the release of all its replies. The client is then closed, or moved to a dedicated
//! connection.

use super::super::ready::ReadyList;
use super::departures::Departures;
use super::queue::SendQueue;
use crate::protocol::writes::WriteCommands;
use crate::serve::accept::incoming::IncomingClient;
use crate::serve::accept::thread_state::ThreadContext;
use crate::serve::forward::reply_budget::warn_of_eviction;
use crate::serve::forward::shared::anchor::AnchorEvent;
use crate::serve::forward::shared::client::{AfterReplies, SharedClient};
use crate::serve::forward::shared::pipeline::{ClientKey, Pipeline};
use crate::serve::forward::shared::shareable::ShareableCommands;
use crate::serve::keep::ending::Ending;
use crate::session::Session;
use crate::session::hold::{EarlyRelease, ReadKeys};
use redoubt_env::Env;
use redoubt_types::limits::CLIENT_READ_BYTES_MIN;
use redoubt_types::{BootTime, Offset};
use slab::Slab;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// An idle client keeps a reply buffer of at most this size, so that small replies need no allocation.
const IDLE_BUFFER_BYTES_MAX: usize = 256;

impl EarlyRelease for Session {
    fn server_is_busy(&self) -> bool {
        self.hold.is_busy()
    }

    fn are_clean(&self, keys: &ReadKeys, committed: Offset) -> bool {
        self.clean.are_clean(keys, committed)
    }
}

/// The clients of one worker.
pub(super) struct ClientTable {
    pub(super) common: Arc<ThreadContext>,
    pub(super) session: Arc<Session>,
    pub(super) departures: Departures,
    pub(super) clients: Slab<SharedClient>,
    next_id: u64,
    pub(super) ready: Arc<ReadyList>,
    /// The keys of the clients to poll in this round.
    listed: Vec<usize>,
    pub(super) queue: SendQueue,
    /// The commands that may use the shared connection.
    pub(super) plain: Arc<ShareableCommands>,
    /// The buffer for every read, so that an idle client needs none.
    pub(super) scratch: Box<[u8]>,
    /// The total size of the replies that have not yet been written to the clients.
    pub(super) owed: usize,
    /// Set during an outage, to the commands that must wait for its end.
    pub(super) outage: Option<Arc<WriteCommands>>,
    /// Whether the clients must leave. Their later input is not read.
    pub(super) draining: bool,
    /// Whether the clients must return to their dedicated connections, because their group ends.
    pub(super) is_dissolved: bool,
}

impl ClientTable {
    pub(super) fn new(common: Arc<ThreadContext>, session: Arc<Session>) -> Self {
        ClientTable {
            common,
            session,
            departures: Departures::default(),
            clients: Slab::new(),
            next_id: 0,
            ready: Arc::default(),
            listed: Vec::new(),
            queue: SendQueue::default(),
            plain: Arc::default(),
            scratch: vec![0; CLIENT_READ_BYTES_MIN].into(),
            owed: 0,
            outage: None,
            draining: false,
            is_dissolved: false,
        }
    }

    /// Whether a client was ever added.
    pub(super) fn has_had_clients(&self) -> bool {
        self.next_id > 0
    }

    /// Adds a client, and returns its key.
    pub(super) fn insert(&mut self, arrival: IncomingClient) -> usize {
        let entry = self.clients.vacant_entry();
        let slot = ClientKey {
            key: entry.key(),
            id: self.next_id,
        };
        self.next_id += 1;
        let client = entry.insert(SharedClient::new(slot, arrival, Arc::clone(&self.ready)));
        client
            .arrival
            .permit
            .update_listing(|listing| listing.wake_with(&client.waker));
        slot.key
    }

    /// Serves each client that is ready.
    pub(super) fn serve_listed(&mut self, pipeline: &Pipeline) -> bool {
        let mut listed = std::mem::take(&mut self.listed);
        self.ready.take(&mut listed);
        for key in &listed {
            if let Some(client) = self.clients.get(*key) {
                client.waker_state.mark_polled();
                let slot = client.slot;
                self.serve(slot, pipeline);
            }
        }
        let any = !listed.is_empty();
        listed.clear();
        self.listed = listed;
        any
    }

    /// Writes a client's released replies. Then queues the client for reading, or closes or moves it.
    pub(super) fn serve(&mut self, slot: ClientKey, pipeline: &Pipeline) {
        if self.outage.is_some() {
            self.drop_if_abandoned(slot);
        }
        let Some(client) = self.clients.get_mut(slot.key).filter(|c| c.slot == slot) else {
            return;
        };
        if client.arrival.permit.charge.is_evicted() {
            warn_of_eviction(&self.common.log, &client.arrival.peer);
            return self.drop_client(slot);
        }
        if client.arrival.permit.is_killed() {
            return self.drop_client(slot);
        }
        let cx = &mut Context::from_waker(&client.waker);
        if let Some(anchor) = &mut client.arrival.anchor
            && matches!(client.after_replies, AfterReplies::Stays)
        {
            client.after_replies = match anchor.poll_event(cx) {
                Some(AnchorEvent::Closed) => AfterReplies::Ends(Ending::Closed),
                None if !self.is_dissolved => AfterReplies::Stays,
                Some(AnchorEvent::Due) | None => AfterReplies::Moves(None),
            };
        }
        let released = pipeline.released();
        loop {
            let bytes = client.outbox.release(&released, &*self.session);
            if bytes.is_empty() {
                client.outbox.shrink(IDLE_BUFFER_BYTES_MAX);
                break;
            }
            match Pin::new(&mut client.arrival.conn).poll_write(cx, bytes) {
                Poll::Ready(Ok(n)) if n > 0 => {
                    client.outbox.written(n);
                    self.owed -= n;
                }
                Poll::Ready(_) => return self.drop_client(slot),
                Poll::Pending => {
                    if matches!(client.after_replies, AfterReplies::Stays) && client.is_backlogged() {
                        // The client might not read any reply until it has sent all its commands. Move the client to a dedicated
                        // connection, where the server buffers the replies until the client reads them.
                        client.after_replies = AfterReplies::Moves(None);
                    }
                    break;
                }
            }
        }
        client.update_charge(&self.common.env);
        match client.after_replies {
            AfterReplies::Stays => self.queue_for_reading(slot),
            _ if client.may_detach(self.draining) => self.close_or_move(slot),
            _ => {}
        }
    }

    /// Makes each client of a group return to its dedicated connection, once it has its replies.
    pub(super) fn dissolve(&mut self, pipeline: &Pipeline) {
        self.is_dissolved = true;
        let slots: Vec<ClientKey> = self.clients.iter().map(|(_, client)| client.slot).collect();
        slots.into_iter().for_each(|slot| self.serve(slot, pipeline));
    }

    /// Makes the clients of a group end if they have no connection of their own. A kill of their user could reach only the group's.
    pub(super) fn close_clients_without_connection(&mut self) {
        for (_, client) in &mut self.clients {
            if client
                .arrival
                .anchor
                .as_ref()
                .is_some_and(|anchor| !anchor.is_open())
                && !matches!(client.after_replies, AfterReplies::Ends(_))
            {
                client.after_replies = AfterReplies::Ends(Ending::Closed);
            }
        }
    }

    /// Queues a client, so that it is read as soon as possible.
    pub(super) fn queue_for_reading(&mut self, slot: ClientKey) {
        self.queue.push(&mut self.clients[slot.key]);
    }

    /// Closes or moves a client: see [`SharedClient::may_detach`].
    pub(super) fn close_or_move(&mut self, slot: ClientKey) {
        let client = self.remove_client(slot.key);
        self.departures
            .start(client, &self.plain, &self.common, &self.session);
    }

    /// Drops each client that has a held reply or a waiting command that is older than `deadline`.
    pub(super) fn drop_overdue(&mut self, deadline: Duration) {
        let now = self.common.env.now();
        let session = Arc::clone(&self.session);
        let overdue = |since: BootTime| now >= session.deadline_start(since).plus(deadline);
        self.drop_clients(|client| {
            client.outbox.held_since().is_some_and(overdue) || client.waiting_since.is_some_and(overdue)
        });
    }

    /// Drops each client that has waited for nothing, and has sent nothing, for more than `seconds`.
    pub(super) fn drop_silent(&mut self, seconds: u32) {
        let env = self.common.env.clone();
        self.drop_clients(|client| {
            let is_waiting = client.unanswered > 0
                || !client.outbox.is_empty()
                || client.deferred
                || client.waiting_since.is_some();
            client.arrival.permit.listing.as_ref().is_some_and(|listing| {
                if is_waiting {
                    listing.mark_active(&env);
                }
                listing.idle_seconds(&env) > seconds
            })
        });
    }

    /// Removes a client. Every client leaves this way, so that `owed` stays right.
    pub(super) fn remove_client(&mut self, key: usize) -> SharedClient {
        let client = self.clients.remove(key);
        self.owed -= client.outbox.len();
        client
    }

    /// Drops a client at once, if it is still there.
    pub(super) fn drop_client(&mut self, slot: ClientKey) {
        if self.clients.get(slot.key).is_some_and(|c| c.slot == slot) {
            self.remove_client(slot.key);
        }
    }

    pub(super) fn drop_clients(&mut self, is_dropped: impl Fn(&SharedClient) -> bool) {
        let dropped = self.clients.iter().filter(|(_, client)| is_dropped(client));
        for key in dropped.map(|(key, _)| key).collect::<Vec<_>>() {
            self.remove_client(key);
        }
    }
}

/// Reads into a client's input. Returns the number of bytes: 0 when the client has closed, and `None` when its connection has failed.
pub(super) fn read_into(client: &mut SharedClient, scratch: &mut [u8], env: &Env) -> Poll<Option<usize>> {
    let cx = &mut Context::from_waker(&client.waker);
    let mut buffer = ReadBuf::new(scratch);
    if ready!(Pin::new(&mut client.arrival.conn).poll_read(cx, &mut buffer)).is_err() {
        return Poll::Ready(None);
    }
    client.on_input(env);
    client.arrival.input.extend_from_slice(buffer.filled());
    Poll::Ready(Some(buffer.filled().len()))
}

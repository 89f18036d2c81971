//! Opens, reads and writes the worker's connection to the server.
//!
//! When the connection is lost, every client that waits for a reply on it is dropped.

use super::super::link::Link;
use super::clients::ClientTable;
use crate::protocol::resp_version::Protocol;
use crate::serve::accept::thread_state::ThreadContext;
use crate::serve::forward::bad_replies::{BadReplies, warn_of_bad_replies};
use crate::serve::forward::shared::pipeline::{ClientEvent, Pipeline, Received};
use crate::session::hold::{BatchId, HoldTimer, ReleasePoint};
use crate::session::upstream::barrier::{BarrierResult, BarrierTimeout, barrier_result_of};
use crate::session::{EndReason, Mark, Session};
use bytes::{Buf, BytesMut};
use redoubt_env::{Env, planted, simulation};
use redoubt_resp::reply::Value;
use redoubt_types::BootTime;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The reply to a barrier.
pub(super) struct BarrierReply {
    pub(super) batch: BatchId,
    pub(super) reply: Value,
    /// A record of how much the proxy had forwarded when it sent the barrier.
    pub(super) mark: Mark,
}

/// A worker's connection to the server, with the pipeline batches that were sent on it.
pub(super) struct SharedConnection {
    env: Env,
    session: Arc<Session>,
    /// The RESP version of this worker's clients.
    pub(super) protocol: Protocol,
    pub(super) link: Link,
    /// Whether the connection belongs to a group.
    pub(super) is_group: bool,
    pub(super) pipeline: Pipeline,
    pub(super) hold_timer: HoldTimer,
    /// The bytes that the server has not taken yet.
    pub(super) outbound: BytesMut,
    /// Whether the server has answered this connection's last barrier with `BUSY`.
    pub(super) was_busy: bool,
    barrier_timeout: BarrierTimeout,
}

impl SharedConnection {
    /// Creates the connection's state. [`SharedConnection::open_link`] opens the connection.
    pub(super) fn new(
        common: &ThreadContext,
        session: Arc<Session>,
        protocol: Protocol,
        release_point: ReleasePoint,
    ) -> Self {
        SharedConnection {
            env: common.env.clone(),
            hold_timer: session.hold.new_timer(),
            session,
            protocol,
            link: Link::Unopened,
            is_group: false,
            pipeline: Pipeline::new(release_point, common.env.random_bytes()),
            outbound: BytesMut::new(),
            was_busy: false,
            barrier_timeout: BarrierTimeout::new(common.options.fence_failing_max),
        }
    }

    /// Opens the connection, or reads it and processes the server's replies.
    pub(super) fn read_link(&mut self, cx: &mut Context<'_>, clients: &mut ClientTable) -> bool {
        if let Poll::Ready(plain) = self.link.poll_opened(cx) {
            clients.plain = Arc::new(plain);
            if self.pipeline.wants_barrier() {
                self.send_barrier();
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
                self.lose_link("the server closed the connection", clients);
                return true;
            }
        }
        // Read the clock after receiving, so that `now` is not earlier than the arrival of any barrier's reply. A batch is released only if
        // the lease or a quorum round proves that this proxy was still the only writer at some moment after the barrier's reply arrived
        // (H14).
        let now = self.env.now();
        let (mut barriers, mut unblocked, mut miscounted) = (Vec::new(), Vec::new(), Vec::new());
        let shared_clients = &mut clients.clients;
        self.pipeline.received(buffer.filled(), |item| {
            let (slot, event) = match item {
                Received::Client(slot, event) => (slot, event),
                Received::Barrier(batch, reply, mark) => {
                    return barriers.push(BarrierReply { batch, reply, mark });
                }
            };
            let Some(client) = shared_clients
                .get_mut(slot.key)
                .filter(|c| c.slot == slot && !c.is_miscounted)
            else {
                return;
            };
            match event {
                ClientEvent::Piece(bytes, ends) => {
                    client.receive(bytes, ends, now);
                    client.update_charge(&self.env);
                    clients.owed += bytes.len();
                }
                ClientEvent::Proven(reply) => {
                    client.hold(reply, now);
                    if client.is_full && client.has_space() {
                        client.is_full = false;
                        unblocked.push(slot);
                    }
                }
                ClientEvent::Retracted => {
                    clients.owed -= client.outbox.incoming().len();
                    client.outbox.truncate_incoming(0);
                }
                ClientEvent::Miscounted => {
                    client.is_miscounted = true;
                    miscounted.push(slot);
                }
            }
        });
        if self.link.accepts_commands() {
            self.pipeline.resolve_doubt(&mut self.outbound);
        }
        for slot in unblocked {
            clients.queue_for_reading(slot);
        }
        for slot in miscounted {
            let peer = clients.remove_client(slot.key).arrival.peer;
            warn_of_bad_replies(&clients.common.log, &peer, BadReplies::Miscounted);
        }
        barriers
            .into_iter()
            .all(|barrier| self.handle_barrier_reply(&barrier, now, clients))
    }

    /// Processes the reply to a barrier. Returns false if that has ended the session.
    pub(super) fn handle_barrier_reply(
        &mut self,
        barrier: &BarrierReply,
        now: BootTime,
        clients: &mut ClientTable,
    ) -> bool {
        let barrier_result =
            match planted::held("pause_before_fence") || simulation::injects("a barrier gets no answer") {
                // Act as if the server were unreachable, so that the barrier is sent again.
                true => BarrierResult::NoReply,
                false => barrier_result_of(&self.session, &barrier.reply),
            };
        if self.is_group && self.link.conn().is_some() && matches!(barrier_result, BarrierResult::Failed(_)) {
            // The group's user has lost the right to send barriers. That concerns neither the server nor the session.
            clients.dissolve(&self.pipeline);
            return true;
        }
        barrier_result.record(&self.session, barrier.mark, now);
        self.was_busy = matches!(barrier_result, BarrierResult::Busy(_));
        if self.was_busy {
            // The server is busy, but replies that depend on no data can still be sent to their clients.
            for slot in self.pipeline.slots_until(barrier.batch) {
                clients.serve(slot, &self.pipeline);
            }
        }
        let recorded = match self.barrier_timeout.offset_of(barrier_result, now) {
            Ok(Some(offset)) => {
                let Session { hold, pressure, .. } = &*self.session;
                pressure.on_barrier_offset(offset, barrier.mark.passed);
                let gate = &mut self.pipeline.gate;
                let recorded = gate.on_barrier_reply(barrier.batch, offset, now, hold.begin_round());
                hold.note_barrier_reply(now);
                self.hold_timer.start(barrier.batch, now);
                recorded.map_err(|e| EndReason::ServerChanged(e.to_string()))
            }
            Ok(None) => Ok(()),
            Err(reason) => Err(reason),
        };
        recorded.map_err(|reason| self.session.end(reason)).is_ok()
    }

    /// Drops the clients whose commands have an unknown outcome, and starts opening another connection. A group dissolves instead.
    fn lose_link(&mut self, why: &str, clients: &mut ClientTable) {
        tracing::info!(
            why,
            "lost a shared connection to the server: the proxy disconnects the clients that await a reply on it"
        );
        self.pipeline.connection_lost();
        self.outbound.clear();
        clients.drop_clients(|client| client.unanswered > 0);
        if self.is_group {
            // A second login could reach a new user of the same name (H31).
            self.link = Link::Ended;
            clients.close_clients_without_connection();
            return clients.dissolve(&self.pipeline);
        }
        // Drop the spare connections too. An administrator may have killed this connection after setting a password for the user `default`.
        // The spare connections would still work without that password.
        clients.departures.spares.clear();
        self.open_link();
    }

    /// Starts opening a connection.
    pub(super) fn open_link(&mut self) {
        let (session, env) = (Arc::clone(&self.session), self.env.clone());
        self.link = Link::open(session, self.protocol, env);
    }

    /// Ends the open batch and sends its barrier. If that batch is empty, the barrier serves as a retry for the earlier batches whose own
    /// barriers have failed.
    pub(super) fn send_barrier(&mut self) {
        let mark = self.session.mark(self.env.now());
        self.pipeline.seal(mark, &mut self.outbound);
    }

    pub(super) fn write_link(&mut self, cx: &mut Context<'_>) -> bool {
        let mut progress = false;
        while !self.outbound.is_empty()
            && let Some(conn) = self.link.conn()
        {
            match Pin::new(conn).poll_write(cx, &self.outbound) {
                Poll::Ready(Ok(n)) if n > 0 => {
                    self.outbound.advance(n);
                    progress = true;
                }
                Poll::Ready(_) => {
                    // Stop only the writing. The server may have sent replies before it closed the connection, and they must still be read.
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

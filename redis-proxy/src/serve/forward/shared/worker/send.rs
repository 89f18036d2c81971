//! Reads commands from the clients that share a server connection, and sends these commands in pipeline batches.
//!
//! Each client's commands are sent whole and in order, and only while backpressure, CLIENT PAUSE and outages allow it.

use super::clients::{ClientTable, read_into};
use super::connection::SharedConnection;
use super::timer::poll_timer;
use crate::serve::accept::thread_state::ThreadContext;
use crate::serve::forward::send_permit::SendPermit;
use crate::serve::forward::shared::client::{AfterReplies, ParseOutcome};
use crate::serve::forward::shared::pipeline::ClientKey;
use crate::serve::forward::shared::shareable::ShareableCommands;
use crate::serve::inspect::pause::{self, PauseKind, WriteCommands};
use crate::serve::keep::ending::Ending;
use crate::session::Session;
use crate::session::hold::{Busy, BusyState};
use crate::session::watched::Watched;
use bytes::Bytes;
use redoubt_env::Timer;
use redoubt_types::limits::{BATCHES_IN_FLIGHT_MAX, SHARED_BARRIER_EVERY};
use std::sync::Arc;
use std::task::{Context, Poll};

/// Decides when a worker sends a pipeline batch, and fills that batch.
pub(super) struct BatchSender {
    common: Arc<ThreadContext>,
    session: Arc<Session>,
    /// The scripts of the batch that is being filled, with their clients. A refused script has the reply that replaces its stand-in's.
    scripts: Vec<(ClientKey, Bytes, Option<Bytes>)>,
    /// Whether the last batch had scripts.
    last_batch_had_scripts: bool,
    /// Whether the last batch was a probe: a batch during which a script was kept waiting. The reply to the probe's barrier shows whether
    /// the server is busy. If it is not, the script can be sent in the next batch.
    probed: bool,
    /// The server's error while a script keeps it busy.
    busy: Watched<Option<Busy>>,
    send_permit: SendPermit,
    paused: pause::Watcher,
    /// The commands that a write pause holds back. A client that sends such a command waits on a dedicated connection.
    held_writes: Option<Arc<WriteCommands>>,
    outage: Watched<bool>,
    /// The timer that triggers a barrier on an idle connection, so that the server does not close the connection.
    idle: Option<Timer>,
}

impl BatchSender {
    pub(super) fn new(common: Arc<ThreadContext>, session: Arc<Session>) -> Self {
        BatchSender {
            send_permit: SendPermit::new(Arc::clone(&session)),
            paused: pause::Watcher::new(Arc::clone(&session), common.env.clone()),
            outage: Watched::new(session.outage.subscribe()),
            busy: Watched::new(session.hold.busy_tracker().subscribe()),
            common,
            session,
            scripts: Vec::new(),
            last_batch_had_scripts: false,
            probed: false,
            held_writes: None,
            idle: None,
        }
    }

    /// Reads commands from the clients that are ready, and sends these commands as one batch.
    pub(super) fn send_batch(
        &mut self,
        cx: &mut Context<'_>,
        server: &mut SharedConnection,
        clients: &mut ClientTable,
    ) -> bool {
        let mut progress = clients.follow_outage(self.outage.follow(cx));
        let has_permit = self.send_permit.poll(cx).is_ready();
        let paused = self.paused.poll(cx);
        self.held_writes = self.paused.held_writes(paused);
        // After a script, send nothing until the script has ended. The server would not read further commands while the script runs.
        let in_flight_max = if self.last_batch_had_scripts || self.probed {
            1
        } else {
            BATCHES_IN_FLIGHT_MAX
        };
        let free = server.outbound.is_empty() && server.pipeline.batches_in_flight() < in_flight_max;
        let can_send = has_permit && free && server.link.accepts_commands();
        let (hold, env) = (&self.session.hold, &self.common.env);
        let stalled = clients
            .queue
            .poll_stall(cx, can_send, &server.pipeline, hold, env);
        if paused == Some(PauseKind::All) {
            self.probed = false;
            clients.wait_for_pause();
            if server.pipeline.batches_in_flight() == 0 && server.link.accepts_commands() {
                self.keep_link_alive(cx, server, &clients.plain);
            }
            progress |= clients.close_paused_clients();
        } else if let Some(busy) = self.busy.follow(cx) {
            progress |= clients.refuse_all(&busy, &server.pipeline);
        } else if can_send && !stalled {
            // Reading from a client may close the client or move it to a dedicated connection. The worker must then run its loop again.
            progress |= !clients.queue.slots().is_empty();
            self.fill_batch(server, clients);
            if server.pipeline.batches_in_flight() == 0 {
                self.keep_link_alive(cx, server, &clients.plain);
            }
        } else if !clients.queue.slots().is_empty() {
            progress |= stalled && clients.read_ahead();
            progress |= clients.close_idle_clients();
        }
        progress | server.write_link(cx)
    }

    /// Fills a batch with commands from the queued clients. Ends the batch with a barrier, unless there is nothing to send.
    ///
    /// A script is sent only if the server has just answered. Otherwise the script first waits for the reply to one barrier, because
    /// another connection's script may be running. If the new script were sent while the other one runs, the server would reply `-BUSY` to
    /// it, and the proxy would have to hold that reply until the running script ends.
    fn fill_batch(&mut self, server: &mut SharedConnection, clients: &mut ClientTable) {
        let seems_free =
            self.probed || self.session.hold.busy_tracker().state(self.common.env.now()) == BusyState::Free;
        // A late reply on another connection can make the session forget this connection's `BUSY`.
        let is_free = seems_free && !server.was_busy;
        let (mut script_bytes, mut waiting) = (0, Vec::new());
        while server.outbound.len() + script_bytes < self.session.pressure.batch_bytes_max()
            && let Some(slot) = clients.queue.pop()
        {
            let known = self.scripts.len();
            self.read(server, clients, slot, (!is_free).then_some(&mut waiting));
            let added = self.scripts[known..].iter();
            script_bytes += added.map(|(_, script, _)| script.len()).sum::<usize>();
        }
        self.send_scripts(server, clients);
        self.probed = !waiting.is_empty();
        waiting
            .into_iter()
            .for_each(|slot| clients.queue_for_reading(slot));
        if self.probed || !server.outbound.is_empty() {
            self.session.pressure.passed_batch(server.outbound.len());
            server.send_barrier();
        }
    }

    /// Sends the scripts of a batch, after all other commands of that batch, with a receipt on each side. Queues the scripts' clients
    /// again, so that they are read for the next batch.
    fn send_scripts(&mut self, server: &mut SharedConnection, clients: &mut ClientTable) {
        if !server.outbound.is_empty() || !self.scripts.is_empty() {
            self.last_batch_had_scripts = !self.scripts.is_empty();
        }
        for (slot, script, replacement) in std::mem::take(&mut self.scripts) {
            server.pipeline.ask_for_receipt(&mut server.outbound);
            server.outbound.extend_from_slice(&script);
            match replacement {
                Some(_) => server.pipeline.send(slot, replacement),
                None => server.pipeline.send_script(slot),
            }
            clients.queue_for_reading(slot);
        }
    }

    /// Sends a barrier on an idle connection, so that the server does not close it.
    fn keep_link_alive(
        &mut self,
        cx: &mut Context<'_>,
        server: &mut SharedConnection,
        plain: &ShareableCommands,
    ) {
        // Send no barrier if `plain` is empty. No client shares this connection then, and one possible cause is that the server's default
        // user lacks the permission to run a barrier's commands.
        let shares = !plain.is_empty();
        if shares && poll_timer(cx, &mut self.idle, &self.common.env, SHARED_BARRIER_EVERY) {
            server.send_barrier();
        }
    }

    /// Takes as many commands as allowed from a client that has just left the read queue. If `scripts_wait` is given, this function stops
    /// before a script and adds the client to `scripts_wait`.
    fn read(
        &mut self,
        server: &mut SharedConnection,
        clients: &mut ClientTable,
        slot: ClientKey,
        mut scripts_wait: Option<&mut Vec<ClientKey>>,
    ) {
        let Some(client) = clients.clients.get_mut(slot.key).filter(|c| c.slot == slot) else {
            return;
        };
        client.deferred = false;
        let waited_since = client.waiting_since.take();
        let clean_reads = self.common.options.clean_reads;
        let keyed = self.session.clean.command_table().filter(|_| clean_reads);
        let (held_writes, scripts_before) = (self.held_writes.as_deref(), self.scripts.len());
        loop {
            // Scripts end the batch, so only further scripts may follow a client's script.
            let has_script = self.scripts.len() > scripts_before;
            if has_script && !client.script_is_next(&clients.plain) {
                return;
            }
            client.is_full = !client.has_space();
            if client.is_full {
                // The client is queued again when a reply arrives for it, or when replies are written to it.
                return;
            }
            if !has_script && server.outbound.len() >= self.session.pressure.batch_bytes_max() {
                return clients.queue_for_reading(slot);
            }
            if let Some(writes) = &clients.outage
                && client.write_is_next(writes)
            {
                if !clients.draining {
                    // The client is queued again when the outage ends.
                    client.waiting_since = waited_since.or_else(|| Some(self.common.env.now()));
                    return clients.drop_if_abandoned(slot);
                }
                client.after_replies = AfterReplies::Ends(Ending::Drained);
            }
            if let Some(waiting) = &mut scripts_wait
                && client.script_is_next(&clients.plain)
            {
                return waiting.push(slot);
            }
            match client.take_command(&clients.plain, &self.session.peers, keyed, held_writes) {
                ParseOutcome::Command(bytes, replacement, is_script) if is_script || has_script => {
                    client.unanswered += 1;
                    self.scripts.push((slot, bytes, replacement));
                }
                ParseOutcome::Command(bytes, replacement, _) => {
                    server.outbound.extend_from_slice(&bytes);
                    client.unanswered += 1;
                    server.pipeline.send(slot, replacement);
                }
                ParseOutcome::Read(bytes, keys) => {
                    server.outbound.extend_from_slice(&bytes);
                    client.unanswered += 1;
                    server.pipeline.send_read(slot, keys);
                }
                ParseOutcome::Transaction(multi, rest, queued) => {
                    server.outbound.extend_from_slice(&multi);
                    server.outbound.extend_from_slice(&rest);
                    client.unanswered += queued + 2;
                    server.pipeline.send_transaction(slot, queued);
                }
                ParseOutcome::OpenTransaction => {
                    let mut read = || read_into(client, &mut clients.scratch, &self.common.env);
                    if clients.draining || !matches!(read(), Poll::Ready(Some(1..))) {
                        client.after_replies = AfterReplies::Moves(None);
                    }
                }
                ParseOutcome::Stopped if client.may_detach(clients.draining) => {
                    return clients.close_or_move(slot);
                }
                ParseOutcome::Stopped => return,
                // The next round finds the client stopped, and closes it.
                ParseOutcome::Incomplete if clients.draining => {
                    client.after_replies = AfterReplies::Ends(Ending::Drained)
                }
                ParseOutcome::Incomplete => match read_into(client, &mut clients.scratch, &self.common.env) {
                    Poll::Ready(Some(0)) => client.after_replies = AfterReplies::Ends(Ending::Closed),
                    Poll::Ready(Some(_)) => {}
                    Poll::Ready(None) => return clients.drop_client(slot),
                    Poll::Pending => return,
                },
            }
        }
    }
}

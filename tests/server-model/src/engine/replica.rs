//! Follows a master: changes the server's role, keeps the link open, and counts the applied stream. `handshake` opens the link.

mod handshake;

use super::{Action, ClientId, Engine};
use crate::wire::{OK, Outcome, Reply, integer, is, text};
use bytes::{Bytes, BytesMut};
use handshake::Phase;
use redoubt_resp::psync::ack_command;
use redoubt_types::Offset;

/// A replica's relation to its master.
#[derive(Debug)]
pub(super) struct Upstream {
    pub(super) host: String,
    pub(super) port: u16,
    /// Redis' *cached master*. If this field is set, the replica asks to continue its own history, with this database selected.
    pub(super) resumable_in_db: Option<u32>,
    /// The bytes of the stream that have arrived, but don't complete a command or a transaction yet.
    pub(super) unapplied: BytesMut,
    link: Option<(ClientId, Phase)>,
}

impl Upstream {
    pub(super) fn new(host: String, port: u16, resumable_in_db: Option<u32>) -> Self {
        Upstream {
            host,
            port,
            resumable_in_db,
            unapplied: BytesMut::new(),
            link: None,
        }
    }

    /// Returns the link's state as `ROLE` names it.
    pub(super) fn state_name(&self) -> &'static str {
        match self.link {
            None => "connect",
            Some((_, Phase::Connecting)) => "connecting",
            Some((_, Phase::RdbHeader(_) | Phase::Rdb(..))) => "sync",
            Some((_, Phase::Streaming)) => "connected",
            Some(_) => "handshake",
        }
    }
}

impl Engine {
    /// Returns the connection to the master, in any phase.
    pub(super) fn master_link(&self) -> Option<ClientId> {
        Some(self.upstream.as_ref()?.link?.0)
    }

    /// Returns the connection to the master, if it carries the stream.
    pub(super) fn master_client(&self) -> Option<ClientId> {
        let (id, phase) = self.upstream.as_ref()?.link?;
        matches!(phase, Phase::Streaming).then_some(id)
    }

    pub(super) fn replicaof(&mut self, _: ClientId, args: &[Bytes]) -> Outcome {
        if self.cluster.is_some() {
            return Err("ERR REPLICAOF not allowed in cluster mode.".to_owned());
        }
        if is(&args[1], "no") && is(&args[2], "one") {
            if !self.is_master() {
                self.promote();
            }
            return Ok(OK);
        }
        let port = integer(&args[2]).ok().and_then(|port| u16::try_from(port).ok());
        let (host, port) = (
            text(&args[1]).into_owned(),
            port.ok_or("ERR Invalid master port")?,
        );
        if self
            .upstream
            .as_ref()
            .is_some_and(|old| old.host == host && old.port == port)
        {
            return Ok(Reply::Status("OK Already connected to specified master"));
        }
        self.follow(host, port);
        Ok(OK)
    }

    /// A former master asks to continue its own history. Its replicas stay connected until that history changes (`replicationSetMaster`).
    pub(super) fn follow(&mut self, host: String, port: u16) {
        let resumable_in_db = if self.is_master() {
            Some(0)
        } else {
            self.leave_master()
        };
        self.upstream = Some(Upstream::new(host, port, resumable_in_db));
        self.disconnect_blocked();
        self.connect_to_master();
    }

    /// Makes this replica a master (`replicationUnsetMaster`). A transaction that has arrived only in part is dropped with the link.
    pub(super) fn promote(&mut self) {
        self.was_promoted = true;
        self.leave_master();
        let replid = self.new_id();
        self.history.continue_as(replid);
        self.disconnect_replicas();
        self.history.selected_db = None;
        self.history.no_replicas_since_s = self.now.wall_s();
    }

    /// Forgets the master and closes the link. Returns the database in which the stream could be resumed.
    fn leave_master(&mut self) -> Option<u32> {
        let selected_db = self.master_client().map(|id| self.clients[&id].db);
        let upstream = self.upstream.take()?;
        if let Some((id, _)) = upstream.link {
            self.close(id);
        }
        selected_db.or(upstream.resumable_in_db)
    }

    fn connect_to_master(&mut self) {
        let address = match &self.upstream {
            Some(Upstream { host, port, .. }) if host.contains(':') => format!("[{host}]:{port}"),
            Some(Upstream { host, port, .. }) => format!("{host}:{port}"),
            None => return,
        };
        let link = self.open(address.clone(), String::new());
        self.client(link).is_authenticated = true;
        self.enter(link, Phase::Connecting);
        self.actions.push(Action::Connect { link, address });
    }

    fn enter(&mut self, link: ClientId, phase: Phase) {
        if let Some(upstream) = &mut self.upstream {
            upstream.link = Some((link, phase));
        }
    }

    /// After a failed handshake, the next attempt waits for the cron. After a later failure, the replica connects again at once.
    pub(super) fn lose_master_link(&mut self) {
        let Some(upstream) = &mut self.upstream else {
            return;
        };
        upstream.unapplied.clear();
        match upstream.link.take() {
            Some((id, Phase::Streaming)) => upstream.resumable_in_db = Some(self.clients[&id].db),
            Some((_, Phase::RdbHeader(_) | Phase::Rdb(..))) => {}
            _ => return,
        }
        self.connect_to_master();
    }

    /// Closes a link whose stream is not RESP. The replica then asks for a full sync.
    pub(super) fn reject_master_stream(&mut self, link: ClientId) {
        self.close(link);
        self.forget_cached_master();
    }

    fn forget_cached_master(&mut self) {
        if let Some(upstream) = &mut self.upstream {
            upstream.resumable_in_db = None;
        }
    }

    /// Continues the handshake, or records `bytes` as unapplied. The caller has already added `bytes` to the link's input.
    pub(super) fn receive_from_master(&mut self, link: ClientId, bytes: &[u8]) {
        if self.master_client().is_none() {
            self.continue_handshake(link, false);
        } else if let Some(upstream) = &mut self.upstream {
            upstream.unapplied.extend_from_slice(bytes);
            self.stats.replication_input_bytes += bytes.len() as u64;
        }
    }

    /// Advances the offset past the master's last command, unless that command is inside a transaction or still waits. The replica's own
    /// replicas get the same bytes (`commandProcessed`).
    pub(super) fn count_applied_stream(&mut self, link: ClientId) {
        let client = &self.clients[&link];
        if self.master_client() == Some(link)
            && client.transaction.is_none()
            && client.postponed.is_none()
            && let Some(Upstream { unapplied, .. }) = &mut self.upstream
        {
            let applied = unapplied.split_to(unapplied.len() - client.requests.input.len());
            self.feed(applied.freeze());
        }
    }

    pub(super) fn send_ack(&mut self) {
        if let Some(link) = self.master_client() {
            ack_command(Offset::new(self.history.offset), self.output_to(link));
        }
    }

    /// Does the replica's part of `replicationCron`, once a second.
    pub(super) fn tend_master_link(&mut self) {
        if let Some(link) = self.master_link()
            && self.now.wall_s() - self.clients[&link].heard_s > self.config.number("repl-timeout")
        {
            self.close(link);
        }
        if self.master_link().is_none() {
            self.connect_to_master();
        }
        self.send_ack();
    }
}

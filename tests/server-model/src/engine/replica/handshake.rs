//! Takes a replica from a new connection to its master's stream (`syncWithMaster` and `readSyncBulkPayload`).
//!
//! The replica keeps its old data and history until a whole RDB has arrived.

use crate::engine::{Action, ClientId, Engine};
use crate::wire::text;
use bytes::{Buf, BytesMut};
use redoubt_resp::stream::encode_command;
use redoubt_types::ReplId;

const MARK_BYTES: usize = 40;

/// The next thing that the replica waits for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Phase {
    Connecting,
    Pong,
    AuthReply,
    PortReply,
    CapabilitiesReply,
    PsyncReply,
    RdbHeader(FullSync),
    Rdb(FullSync, RdbEnd),
    Streaming,
}

/// The content of the line `+FULLRESYNC`.
#[derive(Clone, Copy, Debug)]
pub(super) struct FullSync {
    replid: ReplId,
    offset: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum RdbEnd {
    Length(usize),
    Mark([u8; MARK_BYTES]),
}

impl Engine {
    /// Begins the handshake on the connection that [`Action::Connect`] asked for.
    pub(crate) fn connected(&mut self, link: ClientId) {
        if self.master_link() == Some(link) {
            encode_command(&[b"PING"], self.output_to(link));
            self.enter(link, Phase::Pong);
        }
    }

    /// Reads the master's answers. `has_loaded` says that the time for loading a complete RDB has passed.
    pub(in crate::engine) fn continue_handshake(&mut self, link: ClientId, has_loaded: bool) {
        let load_end = self.after(self.config.load_time).filter(|_| !has_loaded);
        while let Some((_, phase)) = self.upstream.as_ref().and_then(|upstream| upstream.link) {
            let input = &mut self.client(link).requests.input;
            let unread_bytes = input.len();
            let next = match phase {
                Phase::Connecting | Phase::Streaming => return,
                Phase::Rdb(_, end) if load_end.is_some() => {
                    self.loads_until = load_end.filter(|_| is_whole(input, end));
                    return;
                }
                Phase::Rdb(sync, end) => match take_rdb(input, end) {
                    Some(rdb) => self.load_full_sync(link, sync, &rdb),
                    None => return,
                },
                _ => match take_line(input) {
                    Some(line) if line.is_empty() => Some(phase),
                    Some(line) => self.after_line(link, phase, &line),
                    None => return,
                },
            };
            if matches!(phase, Phase::RdbHeader(_) | Phase::Rdb(..)) {
                let read_bytes = unread_bytes - self.clients[&link].requests.input.len();
                self.stats.replication_input_bytes += read_bytes as u64;
            }
            let Some(next) = next else {
                return self.close(link);
            };
            self.enter(link, next);
            if let (Phase::Streaming, Some(upstream)) = (next, &mut self.upstream) {
                upstream.unapplied = self.clients[&link].requests.input.clone();
                self.stats.replication_input_bytes += upstream.unapplied.len() as u64;
            }
            if let Phase::Rdb(_, RdbEnd::Mark(_)) = phase {
                // The master holds its stream back until this ACK.
                self.send_ack();
            }
        }
    }

    /// Returns the next phase, or `None` if the handshake has failed.
    fn after_line(&mut self, link: ClientId, phase: Phase, line: &str) -> Option<Phase> {
        match phase {
            Phase::Pong => {
                let is_alive = ["+", "-NOAUTH", "-NOPERM"]
                    .iter()
                    .any(|start| line.starts_with(start));
                is_alive.then(|| self.introduce(link))
            }
            Phase::AuthReply => (!line.starts_with('-')).then_some(Phase::PortReply),
            Phase::PortReply => Some(Phase::CapabilitiesReply),
            Phase::CapabilitiesReply => {
                let (replid, next_byte) = match self.upstream.as_ref()?.resumable_in_db {
                    Some(_) => (
                        self.history.replid.to_string(),
                        (self.history.offset + 1).to_string(),
                    ),
                    None => ("?".to_owned(), "-1".to_owned()),
                };
                encode_command(
                    &[b"PSYNC", replid.as_bytes(), next_byte.as_bytes()],
                    self.output_to(link),
                );
                Some(Phase::PsyncReply)
            }
            Phase::PsyncReply => match line.split(' ').collect::<Vec<_>>()[..] {
                ["+CONTINUE"] => self.resume(link, self.history.replid),
                ["+CONTINUE", replid] => self.resume(link, ReplId::parse(replid.as_bytes()).ok()?),
                ["+FULLRESYNC", replid, offset] => Some(Phase::RdbHeader(FullSync {
                    replid: ReplId::parse(replid.as_bytes()).ok()?,
                    offset: offset.parse().ok()?,
                })),
                _ => None,
            },
            Phase::RdbHeader(sync) => {
                let end = match line.strip_prefix("$EOF:") {
                    Some(mark) => RdbEnd::Mark(mark.as_bytes().try_into().ok()?),
                    None => RdbEnd::Length(line.strip_prefix('$')?.parse().ok()?),
                };
                Some(Phase::Rdb(sync, end))
            }
            Phase::Connecting | Phase::Rdb(..) | Phase::Streaming => None,
        }
    }

    /// Sends the password, the port and the capabilities without waiting for their replies.
    fn introduce(&mut self, link: ClientId) -> Phase {
        let [password, port] = ["masterauth", "port"].map(|name| self.config.text(name).to_owned());
        let out = self.output_to(link);
        if !password.is_empty() {
            encode_command(&[b"AUTH", password.as_bytes()], out);
        }
        encode_command(&[b"REPLCONF", b"listening-port", port.as_bytes()], out);
        encode_command(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"], out);
        if password.is_empty() {
            Phase::PortReply
        } else {
            Phase::AuthReply
        }
    }

    fn resume(&mut self, link: ClientId, replid: ReplId) -> Option<Phase> {
        let db = self.upstream.as_mut()?.resumable_in_db.take()?;
        self.client(link).db = db;
        if replid != self.history.replid {
            self.history.continue_as(replid);
            self.disconnect_replicas();
        }
        self.history.keep_backlog();
        Some(Phase::Streaming)
    }

    /// Replaces the dataset. If the RDB is damaged, the server is left empty, but keeps its old replid and offset.
    fn load_full_sync(&mut self, link: ClientId, sync: FullSync, rdb: &[u8]) -> Option<Phase> {
        self.forget_cached_master();
        self.disconnect_replicas();
        self.history.free_backlog();
        let old_keys = std::mem::take(&mut self.data).keys();
        self.notify_watchers(&old_keys);
        let summary;
        (self.data, summary) = self.load(rdb).ok()?;
        // The file stays on disk, so a restarted replica begins with it.
        let is_diskless = match self.config.text("repl-diskless-load") {
            "disabled" => false,
            "on-empty-db" => old_keys.is_empty(),
            _ => true,
        };
        if !is_diskless {
            let rdb = rdb.to_vec();
            self.actions.push(Action::Save { rdb, client: None });
        }
        self.client(link).db = summary.stream_db.map_or(0, |db| db.get());
        self.full_syncs += 1;
        self.history.restart_as(sync.replid);
        self.history.offset = sync.offset;
        self.history.keep_backlog();
        Some(Phase::Streaming)
    }
}

fn take_line(input: &mut BytesMut) -> Option<String> {
    let end = input.iter().position(|byte| *byte == b'\n')?;
    Some(text(&input.split_to(end + 1)).trim_end().to_owned())
}

fn is_whole(input: &[u8], end: RdbEnd) -> bool {
    match end {
        RdbEnd::Length(length) => input.len() >= length,
        // Like Redis, look for the mark only at the end of what has arrived.
        RdbEnd::Mark(mark) => input.ends_with(&mark),
    }
}

fn take_rdb(input: &mut BytesMut, end: RdbEnd) -> Option<BytesMut> {
    is_whole(input, end).then(|| match end {
        RdbEnd::Length(length) => input.split_to(length),
        RdbEnd::Mark(_) => {
            let rdb = input.split_to(input.len() - MARK_BYTES);
            input.advance(MARK_BYTES);
            rdb
        }
    })
}

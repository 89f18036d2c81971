//! Serves replicas: answers `PSYNC`, sends RDBs, and writes the replication stream. A replica serves its own replicas in the same way.

use super::{ClientId, Engine};
use crate::wire::{Args, OK, Outcome, Reply, SYNTAX, encode_args, integer, is, lowercase, text};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use redoubt_env::net::host_of;
use redoubt_resp::stream::encode_command;
use redoubt_types::{BootTime, ReplId};

/// The options that a client has set with `REPLCONF`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Announced {
    port: i64,
    eof: bool,
    psync2: bool,
    rdb_only: bool,
}

#[derive(Debug)]
pub(super) struct Replica {
    pub(super) ip: String,
    pub(super) port: i64,
    pub(super) acked: i64,
    pub(super) acked_s: i64,
    /// A client of the old `SYNC` gets no `+FULLRESYNC`, and sends no ACKs.
    uses_psync: bool,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    /// The replica waits until `repl-diskless-sync-delay` has passed.
    AwaitsRdb,
    /// A child writes `rdb` until this time. The master holds the stream back meanwhile.
    AwaitsChild {
        until: BootTime,
        rdb: Vec<u8>,
        held: BytesMut,
    },
    /// The master has sent an RDB with an end mark, and holds the stream back until the replica's first ACK.
    AwaitsAck(BytesMut),
    Streams,
    /// The replica asked only for the RDB. The connection closes when the RDB has been sent.
    Leaves,
}

impl Replica {
    pub(super) fn is_online(&self) -> bool {
        matches!(self.phase, Phase::AwaitsAck(_) | Phase::Streams)
    }
}

impl Engine {
    /// Writes one unit's effects to the stream. More than one effect is wrapped in a transaction (`propagatePendingCommands`).
    pub(super) fn propagate(&mut self, effects: &[(u32, Args)]) {
        if effects.is_empty() || !self.is_master() || !self.history.has_backlog() {
            return;
        }
        let mut out = BytesMut::new();
        for (nth, (db, args)) in effects.iter().enumerate() {
            if self.history.selected_db.replace(*db) != Some(*db) {
                encode_command(&[b"SELECT", db.to_string().as_bytes()], &mut out);
            }
            if nth == 0 && effects.len() > 1 {
                encode_command(&[b"MULTI"], &mut out);
            }
            encode_args(args, &mut out);
        }
        if effects.len() > 1 {
            encode_command(&[b"EXEC"], &mut out);
        }
        self.feed(out.freeze());
    }

    /// Appends bytes to the stream, and sends them to the replicas.
    pub(super) fn feed(&mut self, bytes: Bytes) {
        let (limit, mut overrun) = (self.config.replica_output_bytes_max(), Vec::new());
        for (id, replica) in &mut self.replicas {
            let output = match (&mut replica.phase, self.clients.get_mut(id)) {
                (Phase::AwaitsAck(held) | Phase::AwaitsChild { held, .. }, _) => held,
                (Phase::Streams, Some(client)) => &mut client.output,
                _ => continue,
            };
            output.put_slice(&bytes);
            self.woken.insert(*id);
            if limit.is_some_and(|limit| output.len() >= limit) {
                overrun.push(*id);
            }
        }
        self.history
            .append(bytes, self.config.number("repl-backlog-size") as u64);
        overrun.into_iter().for_each(|id| self.close(id));
    }

    pub(super) fn replconf(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        if args.len().is_multiple_of(2) {
            return Err(SYNTAX.to_owned());
        }
        for pair in args[1..].chunks(2) {
            let (announced, value) = (&mut self.client(id).announced, &pair[1]);
            match lowercase(&pair[0]).as_str() {
                "listening-port" => announced.port = integer(value)?,
                "rdb-only" => announced.rdb_only = integer(value)? == 1,
                "capa" => {
                    announced.eof |= is(value, "eof");
                    announced.psync2 |= is(value, "psync2");
                }
                "ack" => {
                    self.record_ack(id, value);
                    return Ok(Reply::Nothing);
                }
                "getack" => {
                    self.send_ack();
                    return Ok(Reply::Nothing);
                }
                _ => return Err(format!("ERR Unrecognized REPLCONF option: {}", text(&pair[0]))),
            }
        }
        Ok(OK)
    }

    fn record_ack(&mut self, id: ClientId, offset: &[u8]) {
        let (Some(replica), Ok(offset)) = (self.replicas.get_mut(&id), integer(offset)) else {
            return;
        };
        (replica.acked, replica.acked_s) = (replica.acked.max(offset), self.now.wall_s());
        if let Phase::AwaitsAck(held) = &mut replica.phase {
            let held = std::mem::take(held);
            replica.phase = Phase::Streams;
            self.output_to(id).put_slice(&held);
        }
    }

    /// Implements `PSYNC` and `SYNC` (`syncCommand`).
    pub(super) fn sync(&mut self, id: ClientId, args: &[Bytes]) -> Outcome {
        if self.replicas.contains_key(&id) {
            return Ok(Reply::Nothing);
        }
        if !self.is_master() && self.master_client().is_none() {
            return Err("NOMASTERLINK Can't SYNC while not connected with my master".to_owned());
        }
        let client = &self.clients[&id];
        if !client.output.is_empty() {
            return Err("ERR SYNC and PSYNC are invalid with pending output".to_owned());
        }
        let announced = client.announced;
        let mut replica = Replica {
            ip: host_of(&client.address).to_owned(),
            port: announced.port,
            acked: 0,
            acked_s: self.now.wall_s(),
            uses_psync: args.len() > 1,
            phase: Phase::AwaitsRdb,
        };
        if let [_, replid, next_byte, ..] = args {
            let held = u64::try_from(integer(next_byte)?.saturating_sub(1)).ok();
            let position = ReplId::parse(replid).ok().zip(held);
            if let Some(missing) = position.and_then(|(replid, held)| self.history.after(replid, held)) {
                let line = match announced.psync2 {
                    true => format!("+CONTINUE {}\r\n", self.history.replid),
                    false => "+CONTINUE\r\n".to_owned(),
                };
                self.output_to(id).put(line.as_bytes().chain(&missing[..]));
                self.stats.sync_partial_ok += 1;
                replica.phase = Phase::Streams;
                self.replicas.insert(id, replica);
                return Ok(Reply::Nothing);
            }
            self.stats.sync_partial_err += u64::from(replid != "?");
        }
        self.stats.sync_full += 1;
        self.replicas.insert(id, replica);
        if !self.history.has_backlog() {
            // The offset has not counted the earlier writes, so the old replid must not be continued.
            let replid = self.new_id();
            self.history.restart_as(replid);
            self.history.keep_backlog();
        }
        if !self.is_diskless(id) || self.config.number("repl-diskless-sync-delay") == 0 {
            self.fork(id);
        }
        Ok(Reply::Nothing)
    }

    pub(super) fn has_child(&self) -> bool {
        (self.replicas.values()).any(|replica| matches!(replica.phase, Phase::AwaitsChild { .. }))
    }

    fn is_diskless(&self, id: ClientId) -> bool {
        self.clients[&id].announced.eof && self.config.is_on("repl-diskless-sync")
    }

    /// Takes the RDB for a replica, and announces its position.
    fn fork(&mut self, id: ClientId) {
        let (rdb, until) = (self.rdb(), self.now.boot.plus(self.config.save_time));
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let held = BytesMut::new();
        (replica.phase, replica.acked_s) = (Phase::AwaitsChild { until, rdb, held }, self.now.wall_s());
        if replica.uses_psync {
            let line = format!("+FULLRESYNC {} {}\r\n", self.history.replid, self.history.offset);
            self.output_to(id).put_slice(line.as_bytes());
        }
        self.history.selected_db = None;
        self.end_children();
    }

    /// Sends the RDBs whose children have ended.
    pub(super) fn end_children(&mut self) {
        for id in self.replicas.keys().copied().collect::<Vec<_>>() {
            let Some(Phase::AwaitsChild { until, rdb, held }) =
                self.replicas.get_mut(&id).map(|it| &mut it.phase)
            else {
                continue;
            };
            if *until <= self.now.boot {
                let (rdb, held) = (std::mem::take(rdb), held.split());
                self.send_rdb(id, &rdb, held);
            }
        }
    }

    fn send_rdb(&mut self, id: ClientId, rdb: &[u8], held: BytesMut) {
        let mark = self.is_diskless(id).then(|| self.new_id());
        let head = mark.map_or_else(
            || format!("${}\r\n", rdb.len()),
            |mark| format!("$EOF:{mark}\r\n"),
        );
        let end = mark.as_ref().map_or("", |mark| mark.as_str());
        self.output_to(id)
            .put(head.as_bytes().chain(rdb).chain(end.as_bytes()));
        let phase = if self.clients[&id].announced.rdb_only {
            self.close_after_reply(id);
            Phase::Leaves
        } else if mark.is_some() {
            Phase::AwaitsAck(held)
        } else {
            self.output_to(id).put_slice(&held);
            Phase::Streams
        };
        self.replicas
            .entry(id)
            .and_modify(|replica| replica.phase = phase);
    }

    /// Returns the highest offset that a replica has acknowledged.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.replicas
            .values()
            .map(|replica| replica.acked as u64)
            .max()
            .unwrap_or(0)
    }

    /// Returns the seconds since the last ACK of a replica that has sent one.
    pub(crate) fn seconds_since_ack(&self) -> Option<i64> {
        let acknowledging = self.replicas.values().filter(|replica| replica.acked > 0);
        acknowledging
            .map(|replica| self.now.wall_s() - replica.acked_s)
            .min()
    }

    /// Tells the shell to look at the replicas' connections.
    pub(crate) fn wake_replicas(&mut self) {
        self.woken.extend(self.replicas.keys());
    }

    /// Counts the replicas for `min-replicas-to-write`. Returns `None` if that check is off.
    pub(super) fn good_replicas(&self) -> Option<i64> {
        let lag_s_max = self.config.number("min-replicas-max-lag");
        let is_good =
            |replica: &&Replica| replica.is_online() && self.now.wall_s() - replica.acked_s <= lag_s_max;
        let is_on = lag_s_max > 0 && self.config.number("min-replicas-to-write") > 0;
        is_on.then(|| self.replicas.values().filter(is_good).count() as i64)
    }

    pub(super) fn disconnect_replicas(&mut self) {
        while let Some(id) = self.replicas.keys().next().copied() {
            self.close(id);
        }
    }

    /// Does the master's part of `replicationCron`, once a second. `second` counts those calls.
    pub(super) fn tend_replicas(&mut self, second: u64) {
        let now_s = self.now.wall_s();
        let is_ping_due = second.is_multiple_of(self.config.number("repl-ping-replica-period") as u64);
        if is_ping_due && self.is_master() && !self.replicas.is_empty() {
            self.feed(Bytes::from_static(b"*1\r\n$4\r\nping\r\n"));
        }
        for id in self.replicas.keys().copied().collect::<Vec<_>>() {
            let replica = &self.replicas[&id];
            let silent_s = now_s - replica.acked_s;
            if matches!(replica.phase, Phase::AwaitsRdb) {
                self.output_to(id).put_u8(b'\n');
                if silent_s >= self.config.number("repl-diskless-sync-delay") {
                    self.fork(id);
                }
            } else if replica.uses_psync && silent_s > self.config.number("repl-timeout") {
                self.close(id);
            }
        }
        let ttl_s = self.config.number("repl-backlog-ttl");
        let is_unused = self.is_master() && self.replicas.is_empty() && self.history.has_backlog();
        if is_unused && ttl_s > 0 && now_s - self.history.no_replicas_since_s > ttl_s {
            let replid = self.new_id();
            self.history.restart_as(replid);
        }
    }
}

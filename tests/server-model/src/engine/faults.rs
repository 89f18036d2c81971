//! Holds the faults of the server's own state, and gives the errors with which the server refuses commands during them.

use super::{ClientId, Engine};
use crate::dataset::Expiry;
use bytes::{Bytes, BytesMut};
use redoubt_resp::stream::encode_command;

const SNAPSHOT_ERROR: &str = "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands \
                              that may modify the data set are disabled, because this instance is configured to report errors during \
                              writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for \
                              details about the RDB error.";
const AOF_ERROR: &str = "MISCONF Errors writing to the AOF file: No space left on device";
const MEMORY_ERROR: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// A client with this name may not send `PING`. The model's users have no rights for single commands.
pub const NAME_WITHOUT_PING: &str = "without-ping";
/// With [`Fault::Miscounts`], one of this many commands has the fault.
const MISCOUNT_EVERY: u64 = 7;

/// A fault of one server process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The last snapshot has failed. A server with `save` points refuses writes and `PING`, unless `stop-writes-on-bgsave-error` is `no`.
    FailedSnapshot,
    /// The AOF is on, and its last write has failed. The server refuses writes and `PING`. A replica ends at its master's next write,
    /// unless `replica-ignore-disk-write-errors` is `yes`.
    FailedAof,
    /// The server has reached `maxmemory`, and can evict nothing. A master refuses the commands that may need more memory.
    OutOfMemory,
    /// The server is at `maxmemory`, with the policy `volatile-ttl`. Before each command, a master evicts the key that expires first.
    Eviction,
    /// The server neither writes to its replicas nor reads from them.
    StalledReplicas,
    /// Some commands on lists get no reply, or two. That happens at most once between two of the proxy's receipts on a connection. Some scripts
    /// get further replies at any time, as a line break in their error causes.
    Miscounts,
}

/// A cause for which a replica's data differs from its master's. Each leaves its own trace in `INFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// The memory or the server has a fault. That leaves no trace.
    Unseen,
    /// A command of the stream has failed.
    SkippedCommand,
    /// The replica does not ignore `maxmemory`.
    Eviction,
    /// The replica has loaded an old file with `DEBUG RELOAD NOSAVE`.
    OldFile,
    /// The server has been a master, and a script has kept a write out of its stream.
    FormerMaster,
}

impl Engine {
    pub(crate) fn damage(&mut self, key: &str, damage: Damage) {
        let mut command = BytesMut::new();
        encode_command(&[b"RPUSH", key.as_bytes(), b"element"], &mut command);
        let _is_no_list = self.data.apply_stream(&mut 0, &command);
        let stats = &mut self.stats;
        match damage {
            Damage::Unseen => {}
            Damage::SkippedCommand => stats.unexpected_error_replies += 1,
            Damage::Eviction => stats.evicted_keys += 1,
            Damage::OldFile => stats.calls.entry("debug").or_default().0 += 1,
            Damage::FormerMaster => stats.calls.entry("replicaof").or_default().0 += 2,
        }
    }

    /// Follows `writeCommandsDeniedByDiskError`.
    pub(super) fn disk_refusal(&self) -> Option<&'static str> {
        if self.faults.contains(&Fault::FailedSnapshot)
            && self.config.is_on("stop-writes-on-bgsave-error")
            && !self.config.text("save").is_empty()
        {
            return Some(SNAPSHOT_ERROR);
        }
        self.faults.contains(&Fault::FailedAof).then_some(AOF_ERROR)
    }

    /// Follows `performEvictions`. The deletion enters the stream before the command's own effects.
    pub(super) fn evict(&mut self) {
        if self.faults.contains(&Fault::Eviction)
            && self.expiry() == Expiry::Delete
            && self.script.is_none()
            && !self.is_loading()
            && let Some((db, key)) = self.data.first_expired(i64::MAX)
        {
            let mut keyspace = self.keyspace_in(db, Expiry::Delete);
            keyspace.now_ms = i64::MAX;
            keyspace.exists(&key);
            self.stats.evicted_keys += 1;
            self.finish_unit();
        }
    }

    /// Whether the reply to the client's next `command` may suffer from [`Fault::Miscounts`].
    pub(super) fn may_miscount(&mut self, id: ClientId, command: &str, args: &[Bytes]) -> bool {
        let is_on = self.faults.contains(&Fault::Miscounts) && self.master_client() != Some(id);
        let client = self.client(id);
        client.has_miscount &= !args.get(1).is_some_and(|it| it.starts_with(b"RECEIPT-"));
        let uses_list = |command: &str| ["lindex", "llen", "rpush"].contains(&command);
        let mut queued = client.transaction.iter().flat_map(|open| &open.queued);
        let is_affected =
            uses_list(command) || (command == "exec" && queued.any(|(it, _)| uses_list(it.name)));
        is_on && (command == "eval" || (is_affected && !client.has_miscount))
    }

    /// Changes some of the replies that begin at `start` in the client's output.
    pub(super) fn miscount(&mut self, id: ClientId, command: &str, start: usize) {
        self.miscount_chances += 1;
        let (chance, client) = (self.miscount_chances, self.client(id));
        let reply = client.output.split_off(start);
        let parts: [&[u8]; 2] = match (chance % MISCOUNT_EVERY, chance % 3) {
            // A script that still runs has no reply yet.
            _ if reply.is_empty() => return,
            (_, 0) if command == "eval" => [&reply, b"-BUSY imitated\r\n:0\r\n"],
            (0, 0) => [b":0\r\n", &reply],
            (0, 1) => [&reply, b"-ERR second reply\r\n"],
            (0, _) => [b"", b""],
            _ => return client.output.unsplit(reply),
        };
        client.has_miscount = true;
        client.output.extend(parts.concat());
    }

    pub(super) fn memory_refusal(&self) -> Option<&'static str> {
        (self.faults.contains(&Fault::OutOfMemory) && self.is_master()).then_some(MEMORY_ERROR)
    }
}

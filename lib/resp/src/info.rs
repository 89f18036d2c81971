//! Parses INFO, and decides whether a reply is a valid reply to a barrier.
//!
//! A *barrier* is the `INFO replication` that the proxy sends after commands, to learn the offset that covers their effects. Only a
//! complete, well-formed reply from a master is valid, because such a reply gives the role, the replid and the offset together (H9, H25).
//! This module does no I/O, and keeps no session state and no clock. So the caller must check that the replid in the reply equals the
//! replid of the caller's session.

use crate::number::{parse_signed, parse_unsigned};
use crate::reply::{Value, is_busy_or_loading};
use redoubt_types::{Db, Offset, ReplId, RunId};

/// The text of an INFO reply, with any sections.
#[derive(Clone, Copy, Debug)]
pub struct Info<'a> {
    text: &'a [u8],
}

/// Wraps the text of an INFO reply. Lines that are not `name:value` are skipped.
pub fn parse_info(text: &[u8]) -> Info<'_> {
    Info { text }
}

impl<'a> Info<'a> {
    /// Returns the number of keys in each database, from the keyspace section (`db0:keys=3,expires=0,avg_ttl=0`). A count that can't be
    /// parsed is 1. The caller then does not mistake a server that may have keys for an empty one.
    pub fn keys_by_db(self) -> impl Iterator<Item = (Db, u64)> + 'a {
        self.fields().filter_map(|(name, value)| {
            let db = name
                .strip_prefix(b"db")
                .filter(|n| n.iter().all(u8::is_ascii_digit))?;
            let db = std::str::from_utf8(db).ok().and_then(|n| n.parse().ok());
            let value = std::str::from_utf8(value).ok()?;
            let keys = value
                .strip_prefix("keys=")
                .and_then(|v| v.split(',').next()?.parse().ok());
            Some((Db::new(db.unwrap_or(u32::MAX)), keys.unwrap_or(1)))
        })
    }

    /// Returns the number of keys in all databases.
    pub fn keys(self) -> u64 {
        self.keys_by_db().map(|(_, keys)| keys).sum()
    }

    /// Returns all fields in order.
    pub fn fields(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        self.text.split(|b| *b == b'\n').filter_map(|line| {
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            if line.first() == Some(&b'#') {
                return None;
            }
            let colon = line.iter().position(|b| *b == b':')?;
            Some((&line[..colon], &line[colon + 1..]))
        })
    }

    /// Returns the value of the field `name` as text. Each call scans the text.
    pub fn get(self, name: &str) -> Option<&'a str> {
        let (_, value) = self.fields().find(|(n, _)| *n == name.as_bytes())?;
        std::str::from_utf8(value).ok()
    }

    /// Returns the value of the field `name`, if it is a plain unsigned number.
    pub fn number(self, name: &str) -> Option<u64> {
        parse_unsigned(self.get(name)?.as_bytes())
    }

    /// Returns the server's product and version, such as `redis 7.4.1`.
    pub fn product_and_version(self) -> Option<String> {
        let of = |product: &str| Some(format!("{product} {}", self.get(&format!("{product}_version"))?));
        of("valkey").or_else(|| of("redis"))
    }

    /// Returns the name and version of each module. A module's line looks like `module:name=bf,ver=20802,api=1,…`.
    pub fn modules(self) -> Vec<(String, u64)> {
        let lines = self.fields().filter(|(name, _)| *name == b"module");
        let modules = lines.filter_map(|(_, value)| {
            let value = std::str::from_utf8(value).ok()?;
            let field = |key| value.split(',').find_map(|f| f.strip_prefix(key));
            Some((field("name=")?.to_owned(), field("ver=")?.parse().ok()?))
        });
        modules.collect()
    }
}

/// An INFO text that lacks a field or has a malformed one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the field {field} in the reply to INFO is missing or malformed")]
pub struct InfoError {
    /// The field's name.
    pub field: &'static str,
}

fn bad_field(field: &'static str) -> InfoError {
    InfoError { field }
}

/// The role that a server reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It takes writes from clients.
    Master,
    /// It takes writes from a master only.
    Replica,
}

/// The `replication` section of INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationInfo {
    /// The role.
    pub role: Role,
    /// The replid (`master_replid`). A replica reports its master's.
    pub replid: ReplId,
    /// The second replid, or `None` if the server has none (it then prints 40 zeros).
    pub replid2: Option<ReplId>,
    /// The end of the stream that the server holds (`master_repl_offset`), also for a replica.
    pub offset: Offset,
    /// The exclusive end of the range that is valid under the second replid. The server prints this offset plus 1: a server promoted at N
    /// prints N + 1, and answers `PSYNC <replid2> N+1` with CONTINUE.
    pub second_offset: Option<Offset>,
    /// Whether a replica's link to its master is up. False for a master.
    pub link_up: bool,
    /// How far a replica has applied its master's stream. Redis prints 1 until its first sync with a master, so use this only together with
    /// `link_up`. `None` for a master.
    pub slave_repl_offset: Option<Offset>,
    /// The backlog's capacity in bytes.
    pub backlog_size: u64,
    /// Bytes that the backlog holds.
    pub backlog_histlen: u64,
    /// The number of the backlog's first byte, counted from 1 as in PSYNC. It is 0 without a backlog.
    pub backlog_first_byte_offset: u64,
    /// The host of a replica's master.
    pub master_host: Option<String>,
    /// The port of a replica's master.
    pub master_port: Option<u16>,
    /// Whether a replica is being fully synced.
    pub sync_in_progress: bool,
    /// How many replicas are attached.
    pub connected_slaves: u64,
}

/// Parses the `replication` section in one pass.
///
/// # Errors
/// When a required field is missing or malformed. Every server from 7.0 on prints the required fields.
pub fn parse_replication(text: &[u8]) -> Result<ReplicationInfo, InfoError> {
    let mut role = None;
    let mut replid = None;
    let mut replid2 = None;
    let mut offset = None;
    let mut second_offset = None;
    let mut found = ReplicationInfo {
        role: Role::Master,
        replid: ReplId::from_random([0; 20]),
        replid2: None,
        offset: Offset::ZERO,
        second_offset: None,
        link_up: false,
        slave_repl_offset: None,
        backlog_size: 0,
        backlog_histlen: 0,
        backlog_first_byte_offset: 0,
        master_host: None,
        master_port: None,
        sync_in_progress: false,
        connected_slaves: 0,
    };
    for (name, value) in parse_info(text).fields() {
        let text = || std::str::from_utf8(value).ok().map(str::to_owned);
        let number = |field| parse_unsigned(value).ok_or_else(|| bad_field(field));
        match name {
            b"role" => role = Some(parse_role(value).ok_or_else(|| bad_field("role"))?),
            b"master_replid" => replid = ReplId::parse(value).ok(),
            b"master_replid2" => {
                replid2 = Some(ReplId::parse(value).map_err(|_| bad_field("master_replid2"))?)
            }
            b"master_repl_offset" => offset = parse_unsigned(value).map(Offset::new),
            b"second_repl_offset" => {
                second_offset = Some(parse_signed(value).ok_or_else(|| bad_field("second_repl_offset"))?);
            }
            b"master_link_status" => found.link_up = value == b"up",
            b"slave_repl_offset" => found.slave_repl_offset = parse_unsigned(value).map(Offset::new),
            b"repl_backlog_size" => found.backlog_size = number("repl_backlog_size")?,
            b"repl_backlog_histlen" => found.backlog_histlen = number("repl_backlog_histlen")?,
            b"repl_backlog_first_byte_offset" => {
                found.backlog_first_byte_offset = number("repl_backlog_first_byte_offset")?;
            }
            b"master_host" => found.master_host = text(),
            b"master_port" => found.master_port = parse_unsigned(value).and_then(|n| u16::try_from(n).ok()),
            b"master_sync_in_progress" => found.sync_in_progress = value == b"1",
            b"connected_slaves" => found.connected_slaves = number("connected_slaves")?,
            _ => {}
        }
    }
    found.role = role.ok_or_else(|| bad_field("role"))?;
    found.replid = replid.ok_or_else(|| bad_field("master_replid"))?;
    found.replid2 = replid2.filter(|id| id.as_bytes() != &[b'0'; 40]);
    found.offset = offset.ok_or_else(|| bad_field("master_repl_offset"))?;
    // Suppose that the second replid covers the stream up to offset N. The server then prints N + 1, the number of the first byte that is
    // not covered. PSYNC numbers bytes in the same way. Without a second replid, the server prints -1.
    found.second_offset = found.replid2.and(second_offset.and_then(Offset::from_psync));
    Ok(found)
}

fn parse_role(value: &[u8]) -> Option<Role> {
    match value {
        b"master" => Some(Role::Master),
        b"slave" => Some(Role::Replica),
        _ => None,
    }
}

/// The server's product.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flavor {
    /// Redis itself.
    Redis,
    /// Valkey.
    Valkey,
    /// Another server that speaks the protocol.
    Other,
}

/// Fields of the `server`, `persistence` and `stats` sections of INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// The identity of the process.
    pub run_id: RunId,
    /// The version, in the flavor's own numbering.
    pub version: (u32, u32, u32),
    /// The server's product.
    pub flavor: Flavor,
    /// Whether it is loading its data set; false when the `persistence` section is missing.
    pub loading: bool,
    /// The port that it listens on.
    pub tcp_port: Option<u16>,
    /// The number of commands from its master that failed (H17). `None` when the `stats` section is missing.
    pub unexpected_error_replies: Option<u64>,
    /// Its process id.
    pub process_id: Option<u32>,
}

impl ServerInfo {
    /// Returns the version to announce in a request for an RDB that this server can read. Only Valkey has one: a Valkey master chooses the
    /// format of its RDB by the version of the replica that asks (H24).
    pub fn announced_version(&self) -> Option<String> {
        let (major, minor, patch) = self.version;
        (self.flavor == Flavor::Valkey).then(|| format!("{major}.{minor}.{patch}"))
    }
}

/// Parses the sections that describe a server (`INFO`, or `INFO server persistence stats`).
///
/// # Errors
/// When the run id or the version is missing or malformed.
pub fn parse_server(text: &[u8]) -> Result<ServerInfo, InfoError> {
    let info = parse_info(text);
    let run_id = info.get("run_id").and_then(|id| RunId::parse(id.as_bytes()).ok());
    let (flavor, version) = match (info.get("valkey_version"), info.get("redis_version")) {
        (Some(valkey), _) => (Flavor::Valkey, parse_version(valkey).ok_or("valkey_version")),
        (None, redis) => {
            let forked =
                info.get("redict_version").is_some() || info.get("server_name").is_some_and(|n| n != "redis");
            let flavor = if forked { Flavor::Other } else { Flavor::Redis };
            (flavor, redis.and_then(parse_version).ok_or("redis_version"))
        }
    };
    let version = version.map_err(bad_field)?;
    Ok(ServerInfo {
        run_id: run_id.ok_or_else(|| bad_field("run_id"))?,
        version,
        flavor,
        loading: info.number("loading").is_some_and(|n| n != 0),
        tcp_port: info.number("tcp_port").and_then(|n| u16::try_from(n).ok()),
        unexpected_error_replies: info.number("unexpected_error_replies"),
        process_id: info.number("process_id").and_then(|n| u32::try_from(n).ok()),
    })
}

/// Parses `7.0.15`, with an optional suffix after the third number (`8.0.0-rc1`).
fn parse_version(text: &str) -> Option<(u32, u32, u32)> {
    let mut parts = text.splitn(3, '.');
    let major = parts.next()?.parse().ok()?;
    let minor = parts.next()?.parse().ok()?;
    let last = parts.next()?;
    let digits = last.find(|c: char| !c.is_ascii_digit()).unwrap_or(last.len());
    Some((major, minor, last[..digits].parse().ok()?))
}

/// The meaning of a reply to the barrier, `INFO replication`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BarrierReply {
    /// The server is a master. `offset` covers the effects of every command whose reply was *received* before the barrier was sent.
    Master {
        /// The history that the offset belongs to. A replid other than the session's ends the session.
        replid: ReplId,
        /// The barrier offset.
        offset: Offset,
    },
    /// The server is running a script, or is loading. Send the barrier again.
    Busy,
    /// The server is not a master.
    NotMaster,
    /// The reply can't be understood, and proves nothing.
    Malformed,
}

/// Classifies the reply to `INFO replication`. Only a master's well-formed reply gives a barrier offset.
pub fn classify_barrier_reply(reply: &Value) -> BarrierReply {
    if reply.as_error().is_some_and(is_busy_or_loading) {
        return BarrierReply::Busy;
    }
    let Value::Bulk(text) = reply else {
        return BarrierReply::Malformed;
    };
    match parse_replication(text) {
        Ok(ReplicationInfo {
            role, replid, offset, ..
        }) => match role {
            Role::Master => BarrierReply::Master { replid, offset },
            Role::Replica => BarrierReply::NotMaster,
        },
        Err(_) => BarrierReply::Malformed,
    }
}

#[cfg(test)]
mod tests;

//! Defines what the reader reports about an RDB and its keys.

use crate::{Digest, KeyName};
use redoubt_types::{Db, Offset, ReplId};
use std::collections::BTreeMap;
use std::fmt;

/// The product that an RDB's header names. Each product numbers its RDB versions in its own way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Magic {
    /// `REDIS` and four digits: Redis, and Valkey up to 8.
    #[default]
    Redis,
    /// `VALKEY` and three digits: Valkey since 9.0.
    Valkey,
}

impl fmt::Display for Magic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Magic::Redis => "Redis",
            Magic::Valkey => "Valkey",
        })
    }
}

/// The type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A string.
    String,
    /// A list.
    List,
    /// A set.
    Set,
    /// A sorted set.
    Zset,
    /// A hash.
    Hash,
    /// A stream.
    Stream,
    /// A module's own type.
    Module,
    /// An array, from Redis 8.8 on.
    Array,
}

impl Kind {
    /// Returns the code that is hashed into digests. The codes must never change.
    pub(crate) fn code(self) -> u8 {
        match self {
            Kind::String => 1,
            Kind::List => 2,
            Kind::Set => 3,
            Kind::Zset => 4,
            Kind::Hash => 5,
            Kind::Stream => 6,
            Kind::Module => 7,
            Kind::Array => 8,
        }
    }
}

/// A key that the reader has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySeen<'a> {
    /// Its database.
    pub db: Db,
    /// Its name.
    pub key: &'a [u8],
    /// The type of its value.
    pub kind: Kind,
    /// Its expiry time in milliseconds since 1970.
    pub expires_at_ms: Option<i64>,
    /// The digest of the key's database, name, kind, value and expiry. The dataset's digest is the sum of the digests of all keys, all
    /// functions and the modules' own data.
    pub digest: Digest,
    /// The digest of the key's logical content. Servers with equal data give the same digest. If the value can't be interpreted, the digest
    /// omits it (see [`is_read`](Self::is_read)).
    pub meaning: Digest,
    /// Whether the value could be interpreted.
    pub is_read: bool,
}

/// The parts of an RDB that can't be interpreted: module values, other module data, and inconsistent values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unread {
    /// The number of keys with such a part.
    pub keys: u64,
    /// The first of those keys.
    pub first: Option<KeyName>,
    /// The digest of those parts as they are written in the file. Two RDBs with the same logical content can have different digests here.
    pub digest: Digest,
}

/// The result of reading an RDB to its end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The product whose numbering [`version`](Self::version) uses.
    pub magic: Magic,
    /// The format's version: 11 for `REDIS0011`, 80 for `VALKEY080`.
    pub version: u32,
    /// The server that wrote it, such as `redis 7.4.1` or `valkey 9.1.2`.
    pub server: Option<String>,
    /// The database that the replication stream had selected when the RDB was made. Only a replica, or a master with replicas, writes this
    /// field. A server that loads an RDB without this field would apply the stream's next write to database 0 (H19).
    pub stream_db: Option<Db>,
    /// The replid of the history that the RDB belongs to.
    pub repl_id: Option<ReplId>,
    /// The RDB's offset in that history.
    pub repl_offset: Option<Offset>,
    /// Its creation time by its server's clock, in seconds since 1970.
    pub created_s: Option<i64>,
    /// The number of keys in all databases.
    pub keys: u64,
    /// The number of keys with an expiry.
    pub expires: u64,
    /// The number of keys in each non-empty database.
    pub keys_by_db: BTreeMap<Db, u64>,
    /// The number of function libraries.
    pub functions: u64,
    /// The digest of everything that the file stores about the data, except for the encodings and the order of the keys. This digest
    /// identifies a stored RDB (`redoubt_types::Base`). The file also stores details that no client can see, so this digest can differ
    /// between servers with equal data. Compare servers by [`meaning`](Self::meaning) instead.
    pub digest: Digest,
    /// The digest of the logical content, in any order. It is equal on all servers with equal data.
    pub meaning: Digest,
    /// The parts that `meaning` does not cover.
    pub unread: Unread,
    /// Whether the file has a CRC-64. If it has one, the reader has verified it. A server with `rdbchecksum no` writes no checksum.
    pub checksummed: bool,
    /// The file's length.
    pub bytes: u64,
}

/// Returns the newest version of the format whose types the reader knows.
pub fn newest(magic: Magic) -> u32 {
    match magic {
        Magic::Redis => 14,
        Magic::Valkey => VALKEY_SINCE,
    }
}

/// Valkey's own versions begin here. Lower versions belong to Redis.
pub(crate) const VALKEY_SINCE: u32 = 80;

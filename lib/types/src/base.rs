//! Defines a base: a snapshot of the dataset at one offset of the stream. A base makes the editlogs before its offset unnecessary.

use crate::{Chain, Db, Offset, ReplId, WallTime};
use std::fmt;

/// The identifier of a base. The offset alone is not enough: two bases at the same offset differ in their bytes, because a server writes
/// its hash tables in arbitrary order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BaseName {
    /// Its offset.
    pub at: Offset,
    /// CRC-64/NVME of its RDB.
    pub checksum: u64,
}

impl fmt::Display for BaseName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.at, self.checksum)
    }
}

/// A base's manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// Offset and checksum of the RDB.
    pub name: BaseName,
    /// A replid under which the dataset is valid at that offset.
    pub replid: ReplId,
    /// The chain (the running checksum) of the stream before the offset.
    pub chain: Chain,
    /// The number of transactions before the offset.
    pub groups: u64,
    /// The database that the stream had selected there.
    pub db: Db,
    /// The latest capture time of any entry before the offset.
    pub captured: WallTime,
    /// The size of the RDB, at least 1.
    pub bytes: u64,
    /// The RDB's format version, as in its magic.
    pub rdb_version: u32,
    /// The server that wrote it, such as `redis 7.4.1`.
    pub server: String,
    /// The number of keys.
    pub keys: u64,
    /// The digest of its content, independent of encodings.
    pub digest: u128,
}

impl Base {
    /// Returns the base's offset.
    pub fn at(&self) -> Offset {
        self.name.at
    }
}

/// The running checksum of a base's RDB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BaseChecksum(Chain);

impl BaseChecksum {
    /// Returns the checksum extended by `bytes`.
    #[must_use]
    pub fn extend(self, bytes: &[u8]) -> Self {
        BaseChecksum(self.0.extend(bytes))
    }

    /// Returns the checksum of all bytes so far.
    pub fn get(self) -> u64 {
        self.0.get()
    }
}

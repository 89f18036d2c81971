//! Defines the data that a journal node stores. These types use plain numbers and do not depend on the consensus library.

use bytes::Bytes;
use redoubt_types::{ClusterId, NodeId, ReplId};
use std::time::Duration;

/// The id of a log record. Indexes are consecutive, and terms never decrease from one record to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId {
    /// The term in which the record was proposed.
    pub term: u64,
    /// The node that proposed it.
    pub leader: u64,
    /// The record's index in the log.
    pub index: u64,
}

impl LogId {
    pub(crate) const fn new(term: u64, leader: u64, index: u64) -> Self {
        LogId { term, leader, index }
    }
}

/// The role of a record in consensus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecordKind {
    /// A new leader's first record, which has no payload.
    Blank,
    /// An entry of the application.
    Normal,
    /// A change of the Raft group's membership.
    Membership,
}

/// One record of the log. Cloning shares the payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRecord {
    /// The record's id.
    pub id: LogId,
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's contents, which the storage does not interpret. At most [`PAYLOAD_BYTES_MAX`].
    pub payload: Bytes,
}

/// The maximum size of a record's payload. It is four times the largest message that a node decodes, so only a bug can exceed it. It also
/// limits how much memory a reader allocates when a record's length field is damaged.
pub const PAYLOAD_BYTES_MAX: usize = 64 * 1024 * 1024;

/// This node's vote in a term. If the node has seen the term but has not voted in it, only the term is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Vote {
    /// The term.
    pub term: u64,
    /// The node that got the vote, or 0 for none.
    pub node: u64,
    /// Whether a majority is known to have granted it.
    pub committed: bool,
}

/// One node of the first membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeedMember {
    /// The node's id.
    pub node: NodeId,
    /// The node's name.
    pub name: String,
    /// The address where peers reach the node, as `host:port`.
    pub address: String,
}

/// The result of bootstrap, which is identical on every node (H6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterMembershipSeed {
    /// The cluster.
    pub cluster: ClusterId,
    /// The replid of the empty history.
    pub replid: ReplId,
    /// The first membership, exactly as it was agreed.
    pub members: Vec<SeedMember>,
}

/// The identity of a data directory. Formatting the directory creates a new identity. The reason is that a node that lost its disk has
/// forgotten its votes and acknowledgements, so it must not act as the same member again (H6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The node's id.
    pub node: NodeId,
    /// The node name that the directory was formatted for.
    pub name: String,
    /// The result of bootstrap, or `None` before it.
    pub cluster: Option<ClusterMembershipSeed>,
}

/// Where the storage's work runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Execution {
    /// On the [workers](crate::workers). One worker at a time writes votes and the log. Other workers serve the reads that miss the cache,
    /// and do background work.
    Threads,
    /// The work runs within the call that submits it. Simulations use this mode. In it, [`crate::Storage::idle`] writes the marks, which
    /// are the records that state that the log is durable up to its end.
    Immediate,
    /// Only in [`crate::Storage::turn`], for tests that control which operations share a batch.
    Manual,
}

/// The storage's settings. None affects the disk format, so all may change between starts.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The length at which an editlog is sealed. A record that exceeds this length gets a longer editlog of its own.
    pub editlog_bytes: u32,
    /// How many bytes of the newest payloads stay in memory. A payload stays for at most 20 seconds. Records that are not yet written stay
    /// in memory even if they exceed the limit.
    pub cache_bytes: u64,
    /// How many bytes of zeros are written ahead of an editlog's end, so that most syncs change no file metadata. When a batch passes the
    /// end of the zeros, it must also write the next zeros, and so it takes longer. With 4 MiB, the 99th percentile latency of small
    /// appends was two to three times as high as with 1 MiB. The median was the same.
    pub zero_ahead_bytes: u32,
    /// How many bytes are reserved in addition to the next editlog, so that elections and leases continue on a full disk (H4). Applies only
    /// with [`Execution::Threads`].
    pub reserve_bytes: u64,
    /// The maximum number of payload bytes that are written together, before they are synced and acknowledged.
    pub batch_bytes: u64,
    /// How long the log must be idle before the writer adds a mark: a record that states that the log is durable up to its end (H7).
    pub idle_after: Duration,
    /// The interval between scrubs, which reread all files to find corruption. Applies only with [`Execution::Threads`].
    pub scrub_every: Duration,
    /// The maximum speed of a scrub.
    pub scrub_bytes_per_second: u64,
    /// The maximum size of a file that a merge produces. A file that is larger than half of this size is not merged.
    pub merge_bytes: u64,
    /// A merge starts when there are this many small files. Fewer files are enough if their total size is at least half of
    /// [`Options::merge_bytes`].
    pub merge_at_files: usize,
    /// After a new editlog or a merge, the storage waits this long before it checks for editlogs to merge. Applies only with
    /// [`Execution::Threads`].
    pub merge_every: Duration,
    /// The maximum speed at which a merge reads and writes.
    pub merge_bytes_per_second: u64,
    /// Where the work runs.
    pub execution: Execution,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            editlog_bytes: 64 * 1024 * 1024,
            cache_bytes: 16 * 1024 * 1024,
            zero_ahead_bytes: 1024 * 1024,
            reserve_bytes: 64 * 1024 * 1024,
            batch_bytes: 8 * 1024 * 1024,
            idle_after: Duration::from_millis(20),
            scrub_every: Duration::from_secs(24 * 60 * 60),
            scrub_bytes_per_second: 16 * 1024 * 1024,
            merge_bytes: 64 * 1024 * 1024,
            merge_at_files: 8,
            merge_every: Duration::from_secs(10),
            merge_bytes_per_second: 16 * 1024 * 1024,
            execution: Execution::Threads,
        }
    }
}

/// If fewer than this many editlogs of the default size fit on a volume, that volume gets smaller editlogs.
const EDITLOGS_PER_VOLUME_MIN: u64 = 32;
const MIB: u64 = 1024 * 1024;

impl Options {
    /// Returns the options for a volume of `volume_bytes`. A small volume gets smaller editlogs and a smaller reserve, so that most of it
    /// holds data.
    pub fn fitting(volume_bytes: u64) -> Options {
        let defaults = Options::default();
        let editlog = (volume_bytes / EDITLOGS_PER_VOLUME_MIN / MIB).max(1) * MIB;
        if editlog >= defaults.editlog_bytes.into() {
            return defaults;
        }
        Options {
            editlog_bytes: editlog as u32,
            reserve_bytes: 2 * editlog,
            merge_bytes: editlog,
            ..defaults
        }
    }
}

/// The state that recovery found in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The directory's identity.
    pub identity: Identity,
    /// The last saved vote, or `None` if there never was one.
    pub vote: Option<Vote>,
    /// The log's last record.
    pub last: Option<LogId>,
    /// The last record known to be committed. This is a lower bound, because it is saved lazily (H8).
    pub committed: Option<LogId>,
    /// How many bytes of an interrupted write were cut off. They were never acknowledged.
    pub truncated_bytes: u64,
    /// The encoded state of the state machine as of the last record that was trimmed from the log, or `None` if nothing was trimmed.
    pub beginning: Option<Vec<u8>>,
}

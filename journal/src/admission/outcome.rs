//! Defines the results of admission, which decides which entries of the Raft log join the journal. The results are the journal's writer,
//! and the outcome of each entry.

use super::Events;
use redoubt_types::{
    Base, Chain, ClusterId, Db, Epoch, HolderId, Lineage, Offset, Position, Session, Txid, WallTime,
};
use std::time::Duration;

/// The newest writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterState {
    /// Its epoch.
    pub epoch: Epoch,
    /// Its process.
    pub holder: HolderId,
    /// Its display name, optionally followed by a tab and its address for clients.
    pub name: String,
    /// Its wall clock when it asked for the epoch.
    pub since: WallTime,
    /// How long its lease lasts from each renewal.
    pub lease: Duration,
    /// Whether it has released the lease, which ends its epoch.
    pub released: bool,
    /// Its wall clock at its newest renewal.
    pub renewed_wall: WallTime,
}

impl WriterState {
    /// Its display name, without the address.
    pub fn called(&self) -> &str {
        self.name.split_once('\t').map_or(&*self.name, |(name, _)| name)
    }

    /// Whether a proxy with this `name` and `address` belongs to its cell. A restart may change either of them.
    pub(crate) fn is_cell(&self, name: &str, address: &str) -> bool {
        self.called() == name || self.address() == Some(address)
    }

    /// Its address for clients as `host:port`, if it gave one.
    pub fn address(&self) -> Option<&str> {
        self.name.split_once('\t').map(|(_, address)| address)
    }
}

/// The journal's state at the log entry that granted an epoch. The new writer bases its decisions on this state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Granted {
    /// The new epoch.
    pub epoch: Epoch,
    /// The journal's position. No earlier epoch can change it any more.
    pub position: Position,
    /// The lineage.
    pub lineage: Lineage,
    /// The newest session record.
    pub session: Option<Session>,
    /// The previous writer.
    pub previous: Option<WriterState>,
}

/// Describes where transactions begin and end in an admitted payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The number of transactions that end in the payload.
    pub groups: u32,
    /// The txid of the first transaction that ends in the payload. If none ends there, this is the txid of the transaction that contains
    /// the payload.
    pub first_txid: Txid,
    /// The database that is selected before the payload.
    pub db: Db,
    /// Whether the payload begins a transaction.
    pub at_group_start: bool,
    /// Whether the payload ends a transaction, so that the tail is now at the payload's end.
    pub whole: bool,
}

/// The reason why an entry of the log has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The journal has no first entry yet.
    #[error("the journal is not initialized yet: its log has no first entry")]
    NotBootstrapped,
    /// The journal has already begun with another cluster id.
    #[error("the journal belongs to cluster {0} already")]
    OtherCluster(ClusterId),
    /// The epoch is not the current one.
    #[error("epoch {asked} is fenced: the current epoch is {current}{}", if *.released { ", whose lease was released" } else { "" })]
    Fenced {
        /// The epoch of the entry.
        asked: Epoch,
        /// The current epoch.
        current: Epoch,
        /// Whether the current epoch was released.
        released: bool,
    },
    /// No writer has that epoch yet.
    #[error("the request names epoch {0}, but that epoch was never granted to a writer")]
    NeverGranted(Epoch),
    /// The leader decided that the lease had expired, but the writer renewed the lease before this entry was applied.
    #[error("the claim for the lease failed, because the current writer renewed the lease first")]
    LeaseRenewed,
    /// The entry's replid is not the newest one in the lineage (the history of replids), or the lineage refuses to add a new replid.
    #[error("{0}")]
    Lineage(String),
    /// The offset or chain doesn't match the pending end, and the append is not a retry.
    #[error("the append does not continue the journal: it begins at offset {start} with checksum {chain}, but the \
         journal ends at offset {} with checksum {}", .at.pending_end, .at.pending_chain)]
    Mismatch {
        /// The append's first offset.
        start: Offset,
        /// The append's chain at that offset.
        chain: Chain,
        /// The journal's position.
        at: Box<Position>,
    },
    /// The payload's checksum is wrong.
    #[error(
        "the append was damaged in transit: its CRC-32 is {found:08x}, but its writer computed {expected:08x}"
    )]
    Checksum {
        /// The checksum that the writer computed.
        expected: u32,
        /// The actual checksum.
        found: u32,
    },
    /// The payload consists neither of whole transactions nor of a fragment of one transaction.
    #[error("the writer's append is refused as malformed (a bug in the writer): {0}")]
    Framing(String),
    /// The session's offset is not the tail.
    #[error("the writer can't begin to write at offset {at}, because the journal's tail is at {tail}")]
    SessionNotAtTail {
        /// The session's offset.
        at: Offset,
        /// The tail.
        tail: Offset,
    },
    /// The proposed base (a snapshot of the dataset) can't become the journal's base.
    #[error("the journal refuses the base {0}")]
    Base(String),
}

/// The result of applying an entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdmissionOutcome {
    /// The entry does not change the state of admission. It is one of these: a new leader's first entry, a membership change, or a catalog
    /// change that had no effect.
    Blank,
    /// A genesis, renewal, release, session, lineage, base or catalog change succeeded.
    Done,
    /// Bytes joined the journal.
    Admitted {
        /// Their end.
        end: Offset,
        /// The tail after them.
        tail: Offset,
        /// Where transactions begin and end in these bytes.
        frame: Frame,
    },
    /// The append is a retry: its bytes have already joined the journal under the same epoch. The retry counts as a success.
    Duplicate {
        /// Their end.
        end: Offset,
        /// The tail.
        tail: Offset,
    },
    /// The journal begins at this offset, with the dataset of an adopted server.
    Adopted(Offset),
    /// A new writer.
    Granted(Box<Granted>),
    /// The entry was refused and has no effect.
    Refused(Refused),
}

/// The whole state of an [`Admission`] between two transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdmissionState {
    /// The cluster.
    pub cluster: ClusterId,
    /// The lineage.
    pub lineage: Lineage,
    /// End of the last transaction.
    pub tail: Offset,
    /// The chain (the running checksum of the stream) at the tail.
    pub tail_chain: Chain,
    /// The number of transactions before the tail.
    pub groups: u64,
    /// The database selected at the tail.
    pub db: Db,
    /// The newest writer.
    pub writer: Option<WriterState>,
    /// The newest session record.
    pub session: Option<Session>,
    /// The value of [`Admission::renewals`].
    pub renewals: u64,
    /// The offset and chain at the boundaries of recent entries, oldest first. Admission uses them to recognize a retried append.
    pub boundaries: Vec<(Offset, Chain)>,
    /// The journal's base.
    pub base: Option<Base>,
    /// The value of [`Admission::begins`].
    pub begins: (Offset, Chain),
    /// The history of writers and bases.
    pub events: Events,
}

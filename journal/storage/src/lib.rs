//! Stores a journal node's log, vote and identity. The Raft log *is* the journal.
//!
//! The storage decides which data is durable, where it is stored, and what survives a crash. It gives four guarantees (H5, H7, H8):
//!
//! - Data that the storage acknowledged as durable is never lost.
//! - Truncated records never come back.
//! - The vote never reverts to an earlier one.
//! - No damaged byte is returned.
//!
//! The storage does not depend on a consensus library, so terms and indexes are plain numbers here. docs/internals/disk-format.md has the
//! byte tables and the reasoning.

// The next five modules are layers. Each layer uses only the layers that are declared before it.
mod record;

mod files;

mod log;

mod recovery;

mod upkeep;

#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod mutex;
mod shared_disk;
mod storage;
#[cfg(test)]
mod tests;
pub mod workers;

pub use files::damage::Rot;
pub use files::editlog::EDITLOG_BYTES_MAX;
pub use files::metadata::{KeyValue, MapMetadata, Metadata, SledMetadata, metadata_at};
pub use files::patch::{FILLER_LEADER, Gap};
pub use files::spares::{FreeSpace, NextBase};
pub use log::counters::DiskTally;
pub use log::write_queue::Done;
pub use record::error::{Failure, OpenError, ReadError};
pub use record::types::{
    ClusterMembershipSeed, Execution, Identity, LogId, LogRecord, Options, PAYLOAD_BYTES_MAX, RecordKind,
    Recovered, SeedMember, Vote,
};
pub use recovery::open::BASES;
pub use shared_disk::SharedDisk;
pub use storage::Storage;
pub use upkeep::merge::Merging;
pub use upkeep::salvage::Salvage;
pub use upkeep::scrub::Checked;

/// Whether decoders accept any checksum. Only a fuzz target does so, to reach the code behind the checksum.
#[cfg(not(test))]
const fn ignores_checksums() -> bool {
    cfg!(fuzzing)
}

#[cfg(test)]
fn ignores_checksums() -> bool {
    fuzz::IGNORES_CHECKSUMS.get()
}

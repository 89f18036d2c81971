//! Checks a node's data. This module checks a stopped node's directory without changing it, and [`live`] checks a running node.
//!
//! The check verifies every checksum of every file. It also replays the committed records through admission, the state machine that accepts
//! or refuses each command. Admission verifies each entry's checksum, and the chain of checksums that links the entries of the stream.

mod copies;
mod live;

pub use copies::NamedCopy;
pub use live::{Found, live};

use crate::admission::{Admission, LogEntry, Position};
use crate::raft::checkpoint::Checkpoint;
use crate::storage::{MapMetadata, OpenError, ReadError, RecordKind, Salvage};
use redoubt_env::Env;
use redoubt_types::{ClusterId, NodeId};
use std::path::Path;

/// How many bytes of records are read at a time.
const READ_BYTES: u64 = 4 * 1024 * 1024;

/// The result of checking a directory.
#[derive(Clone, Debug)]
pub struct Report {
    /// The node's name.
    pub name: String,
    /// The node's id.
    pub node: NodeId,
    /// The node's cluster, once it is bootstrapped.
    pub cluster: Option<ClusterId>,
    /// The size of the editlogs in bytes.
    pub bytes: u64,
    /// The index after the log's last record.
    pub log_end: u64,
    /// The index after the last record that this node knows to be committed.
    pub committed_end: u64,
    /// The journal's position after the committed records, or `None` if some records can't be read.
    pub position: Option<Position>,
    /// One sentence for each piece of damage.
    pub damage: Vec<String>,
}

/// The progress of a check.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The bytes of files read so far.
    pub bytes: u64,
    /// The total bytes of all files.
    pub of: u64,
    /// The records replayed so far.
    pub replayed: u64,
}

/// Checks the directory `dir`. The call blocks, and the directory stays locked until the call returns.
///
/// # Errors
/// When the directory can't be checked ([`is_damage`] is then false), or has damage that the node can't repair when it starts.
pub fn directory(env: &Env, dir: &Path, mut progress: impl FnMut(Progress)) -> Result<Report, OpenError> {
    // Ignore an error here, because the scan reports it.
    let of = Salvage::bytes_in(env, dir).unwrap_or_default();
    let mut bytes = 0;
    let mut report = |bytes, replayed| progress(Progress { bytes, of, replayed });
    let mut scanned = |more| {
        bytes += more;
        report(bytes, 0);
    };
    let salvage = Salvage::open(env, dir, &MapMetadata::default(), &mut scanned)?;
    let mended = "; the next start fetches the missing records from the other nodes";
    let gaps = salvage.gaps().iter().map(|g| g.describe() + mended);
    let copies = salvage.spoilt_copies().iter();
    let copies =
        copies.map(|f| format!("one of the two copies in {f} is damaged; the next start repairs it"));
    let headers = salvage.spoilt_headers().iter();
    let headers =
        headers.map(|n| format!("the header of editlog {n} is damaged or lost; the next start rebuilds it"));
    let mut damage: Vec<String> = copies.chain(headers).chain(gaps).collect();
    let position = match replay(&salvage, |replayed| report(bytes, replayed)) {
        Ok(position) => position.filter(|_| salvage.gaps().is_empty()),
        Err(message) => {
            damage.push(message);
            None
        }
    };
    let identity = salvage.identity();
    Ok(Report {
        name: identity.name.clone(),
        node: identity.node,
        cluster: identity.cluster.as_ref().map(|seed| seed.cluster),
        bytes,
        log_end: salvage.end(),
        committed_end: salvage.committed_end(),
        position,
        damage,
    })
}

/// Whether `error` means that the directory is damaged, and not just that it could not be checked.
pub fn is_damage(error: &OpenError) -> bool {
    match error {
        OpenError::Rot { .. } | OpenError::Slots { .. } | OpenError::Contradiction { .. } => true,
        OpenError::Missing { .. } => true,
        OpenError::Locked { .. } | OpenError::Io { .. } | OpenError::Version { .. } => false,
        OpenError::Foreign { .. } | OpenError::NotOurs { .. } => false,
    }
}

/// Replays the committed records. Returns `None` if it reaches a gap.
fn replay(salvage: &Salvage, mut replayed: impl FnMut(u64)) -> Result<Option<Position>, String> {
    let (mut admission, mut next) = match salvage.beginning() {
        None => (Admission::new(), 0),
        Some(state) => {
            let start = Checkpoint::decode(state)
                .ok_or("the summary of the log's trimmed part is damaged, or a newer release wrote it")?;
            (start.admission(), start.applied.index + 1)
        }
    };
    while next < salvage.committed_end() {
        let records = match salvage.read(next, salvage.committed_end(), READ_BYTES) {
            Ok(records) => records,
            Err(ReadError::Damaged { .. }) => return Ok(None),
            Err(e) => return Err(e.to_string()),
        };
        for record in records {
            next = record.id.index + 1;
            if record.kind != RecordKind::Normal {
                continue;
            }
            let entry = LogEntry::decode(&record.payload);
            match entry.map_err(|e| format!("record {} is invalid: {e}", record.id.index))? {
                LogEntry::Command(command) => drop(admission.apply(&command)),
                LogEntry::Mirrored(revision, append) => drop(admission.apply_mirrored(revision, &append)),
                LogEntry::Region(entry) => drop(admission.apply_region(&entry, record.id.index)),
                LogEntry::Settings(_) | LogEntry::Shard(_) => {}
            }
        }
        replayed(next);
    }
    Ok(Some(admission.position()))
}

//! This crate is one node of the journal. A node is a process, and holds one copy of each journal.
//!
//! A module imports only those that are listed after it.

// A request arrives at the port, and is routed to its journal.
pub mod server;

// The host opens and closes the copies of all journals.
mod host;

// A mirror copies the journal to the nodes of another region.
mod mirror;

// An open copy keeps the reports of its cells and replays in memory.
mod open_copy;
mod reports;

// A new cluster can start from one surviving data directory.
pub mod recover;

// A check looks for damage.
pub mod verify;

// Readers follow the journal.
pub mod tail;

// A copy of one journal starts the jobs below.
pub mod copy;

// A copy repairs its damage with data from its peers.
mod repair;

// The leader adds and removes members.
mod members;

// The configuration has a part for each job below.
pub mod config;

// A base replaces the oldest part of the log.
pub mod compaction;

// The leader proposes an entry.
mod proposal;

// Heartbeats and elections choose the leader.
mod election;

// The log and the bases share the disk.
mod space;

// A node stores bases beside its log, and checks them against the log.
mod base;

// Raft replicates the entry.
pub mod raft;

// A node remembers the last answers of the other region.
mod region_link;

// Entries join the journal in the order of the Raft log. The log of `default` also lists the other journals.
mod admission;
mod catalog;

// The storage writes the entry to the disk.
pub use redoubt_journal_storage::{self as storage, workers};

// These modules import no other module.
mod budget;
mod causes;
mod limits;
mod warnings;

#[cfg(any(test, fuzzing))]
pub mod fuzz;

type RpcResult<T> = Result<tonic::Response<T>, tonic::Status>;
type ResponseStream<T> = futures_util::stream::BoxStream<'static, Result<T, tonic::Status>>;

/// Splits `result` into the two optional fields of a response: its value and its refusal.
fn value_and_refusal<T, E>(result: Result<T, E>) -> (Option<T>, Option<E>) {
    match result {
        Ok(value) => (Some(value), None),
        Err(refusal) => (None, Some(refusal)),
    }
}

/// Whether decoders accept any checksum. Only a fuzz target does so, to reach the code behind the checksum.
#[cfg(not(test))]
const fn ignores_checksums() -> bool {
    cfg!(fuzzing)
}

#[cfg(test)]
fn ignores_checksums() -> bool {
    fuzz::IGNORES_CHECKSUMS.get()
}

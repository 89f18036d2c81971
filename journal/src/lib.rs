//! This crate is one node of the journal. A node is a process, and holds one copy of each journal.
//!
//! The modules are listed in the order in which data passes through them.

// An append arrives at the port, and is routed to its journal's copy.
pub mod server;

pub mod host;

// Raft replicates the append, and the storage writes it to a majority of the disks.
pub mod raft;

pub use redoubt_journal_storage::{self as storage, workers};

// Appends are added to the journal in the order of the Raft log.
pub mod admission;

// Readers follow the journal, within a memory budget.
mod budget;
pub mod tail;

// A base replaces the oldest part of the log, which frees disk space.
pub mod base;
pub mod space;

// A mirror copies the journal to the nodes of another region.
mod mirror;

// A node finds damage, and repairs it with data from its peers. If a majority of the nodes is lost, a new cluster can start from a
// surviving data directory.
pub mod verify;

pub mod recover;
pub mod repair;

mod causes;
mod limits;

#[cfg(any(test, fuzzing))]
pub mod fuzz;

mod compat;
pub use compat::*;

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

//! One node of the journal.
//!
//! An append arrives at [`server`]. [`raft`] replicates it, and [`storage`] stores it on a majority of the disks. [`append`] admits it in
//! log order, and [`tail`] streams it to readers.

pub mod append;
pub mod base;
mod budget;
pub mod catalog;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod raft;
pub mod server;
pub mod tail;
pub mod verify;

pub use redoubt_journal_storage as storage;
pub use redoubt_journal_storage::workers;

/// Whether decoders accept any checksum. Only a fuzz target does so, to reach the code behind the checksum.
#[cfg(not(test))]
const fn ignores_checksums() -> bool {
    cfg!(fuzzing)
}

#[cfg(test)]
fn ignores_checksums() -> bool {
    fuzz::IGNORES_CHECKSUMS.get()
}

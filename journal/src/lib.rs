//! One node of the journal.
//!
//! An append arrives at [`server`]. [`raft`] replicates it, and [`storage`] stores it on a majority of the disks. [`admission`] admits it in
//! log order, and [`tail`] streams it to readers.

pub mod admission;
pub mod base;
mod budget;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod host;
pub mod raft;
pub mod recover;
pub mod repair;
pub mod server;
pub mod space;
pub mod tail;
pub mod verify;

mod compat;
pub use compat::*;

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

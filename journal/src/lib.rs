//! One node of the journal.
//!
//! In the order of the data path: an append comes in at [`server`], is agreed on by [`raft`], lands in
//! [`segment`]s on a majority of disks, is admitted in log order by [`append`], and goes out again by [`tail`].

pub mod append;
pub mod base;
mod budget;
pub mod catalog;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod raft;
pub mod segment;
pub mod server;
pub mod tail;
pub mod verify;
pub mod workers;

/// Whether decoders accept any checksum. Only a fuzz target does so, to reach the code behind the checksum.
#[cfg(not(test))]
const fn ignores_checksums() -> bool {
    cfg!(fuzzing)
}

#[cfg(test)]
fn ignores_checksums() -> bool {
    fuzz::IGNORES_CHECKSUMS.get()
}

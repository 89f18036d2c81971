//! Models one slot with one key, which moves between shards while their masters change.
//!
//! docs/internals/shards.md describes the protocol. `redoubt-shards` decides about records and maps here, as it does in the programs. This
//! model relies on the results of the other model: only the current epoch commits, and only its master releases replies.

mod config;
mod invariants;
mod records;
mod search;
mod source;
mod state;
mod steps;
mod target;

pub use config::{Bug, Config};
pub use search::search;

//! Models the protocol above Raft, and searches all its states.
//!
//! docs/internals/protocol.md describes which proxy may write, when a reply may be sent, and how a server becomes master. This crate
//! applies the same rules to a small model: two servers, up to three proxies, one journal, a few writes and reads, a clock, and faults.
//! Each rule is a step from one state of the model to another. [`search()`] takes every step from every state. It finds the shortest path
//! to a lost, dirty or stale reply, if there is one.
//!
//! [`Config`] sets the size of the model, its faults, and the rules that are broken on purpose. README.md explains how to run a search.

pub mod bases;
mod bugs;
mod config;
mod graph;
mod invariants;
mod journal;
mod list;
mod message;
pub mod mirrored_shards;
mod recovery;
pub mod regions;
mod search;
pub mod shards;
mod state;
mod steps;
mod stream;

pub use config::{Bug, Config, Fault};
pub use search::{Counterexample, Outcome, search};

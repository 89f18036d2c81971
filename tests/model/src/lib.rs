//! Models the protocol above Raft, and searches all its states.
//!
//! docs/internals/protocol.md describes which proxy writes, when a reply leaves, and how a server becomes master. Here the same rules are
//! the steps of a small world: two servers, up to three proxies, one journal, a few writes and reads, a clock, and faults. [`search()`]
//! takes every step from every state. It finds the shortest path to a lost, dirty or stale reply, if there is one.
//!
//! [`Config`] sets the size of the world, its faults, and the rules that are broken on purpose. README.md explains how to run a search.

mod config;
mod invariants;
mod journal;
mod list;
mod message;
mod recovery;
mod search;
mod state;
mod steps;
mod stream;

pub use config::{Bug, Config, Fault};
pub use search::{Counterexample, Outcome, search};

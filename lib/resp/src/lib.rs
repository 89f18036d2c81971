//! Implements RESP and PSYNC as pure state machines, for the proxy, the replay, the journal and the CLI.
//!
//! The crate uses no I/O, clock, task or randomness. Its input is untrusted. Every scanner accepts input that is split at any byte, takes
//! linear time and uses bounded memory. The scanners find all frame boundaries. The crate `redis-protocol` is used only to decode single
//! frames, after a scanner has found their end and checked their depth.
//!
//! In data-path order, the modules cover client requests ([`request`]), server replies ([`reply`], [`info`]), server capabilities
//! ([`compatibility`]), the replication stream ([`stream`]) and the replication handshake ([`psync`]).

mod compat;
pub mod compatibility;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod info;
mod number;
pub mod psync;
pub mod reply;
pub mod request;
pub mod stream;
#[cfg(test)]
mod testing;
pub use compat::*;

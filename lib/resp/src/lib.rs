//! RESP and PSYNC as pure state machines, shared by redis-proxy, replay, journal and cli.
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
pub use compat::*;

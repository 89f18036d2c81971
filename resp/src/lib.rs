//! RESP and PSYNC as pure state machines, shared by redis-proxy, replay, journal and cli.
//!
//! The crate uses no I/O, clock, task or randomness. Its input is untrusted. Every scanner accepts input that is split at any byte, takes
//! linear time and uses bounded memory. The scanners find all boundaries. redis-protocol only decodes single frames whose boundary is known
//! and whose depth is limited.
//!
//! In data-path order, the modules cover client requests ([`request`]), server replies ([`reply`], [`info`]), server capabilities
//! ([`fitness`]), the replication stream ([`stream`]) and the replication handshake ([`psync`]).

mod compat;
pub mod fitness;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod info;
mod number;
pub mod psync;
pub mod reply;
pub mod request;
pub mod stream;

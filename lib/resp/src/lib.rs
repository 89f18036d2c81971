//! Implements RESP and PSYNC as pure state machines, for the proxy, the replay, the journal and the CLI.
//!
//! The crate uses no I/O, clock, task or randomness. Its input is untrusted. Every scanner accepts input that is split at any byte. Every
//! scanner also runs in linear time and uses bounded memory. The scanners find all frame boundaries. The crate `redis-protocol` is used
//! only to decode a single frame, after a scanner has found that frame's end and checked its nesting depth.
//!
//! The modules cover client requests ([`request`]), server replies ([`reply`], [`info`]), server capabilities ([`command_table`], [`compatibility`],
//! [`configuration`]), the replication stream ([`stream`]) and the replication handshake ([`psync`]). This list follows the order of the
//! data path.

pub mod command_table;
pub mod compatibility;
pub mod configuration;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod info;
mod number;
pub mod psync;
pub mod reply;
pub mod request;
pub mod rewrite_key;
pub mod stream;
#[cfg(test)]
mod testing;

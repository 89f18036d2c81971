//! Builds all tests of this folder as one program, because each further program would need its own link step.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests drive real clocks, sockets and processes, and fail by panicking"
)]

mod aged;
mod bases;
mod cli;
mod client_mode;
mod examples;
mod failover;
mod hazards;
mod journal;
mod manual;
mod privileged;
mod proxy;
mod regions;
mod releases;
mod security;
mod shards;
mod support;

//! Tests the operator and the agent, in one program.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests drive real clocks, sockets and processes, and fail by panicking"
)]

mod agent;
mod chaos;
mod day;
mod executor;
mod guides;
mod instances;
mod kubernetes;
mod lab;
mod members;
mod read_replicas;
mod regions;
mod shards;
mod store;
mod vip;

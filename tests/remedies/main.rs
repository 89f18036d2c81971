//! Causes each kind of problem, follows the printed remedy, and sees that the verdict is `well` again.
//!
//! `make remedies` runs all tests. `make test-system` leaves out those that are marked `ignore`, because they wait for long timers.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests drive real clocks, sockets and processes, and fail by panicking"
)]

mod acts;
mod deployment;

mod calm;
mod cells;
mod server_faults;
mod service;

mod data;

mod nodes;

mod shards;

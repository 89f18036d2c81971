//! Causes each kind of problem, follows the printed remedy, and sees that the verdict is `well` again.
//!
//! `make remedies` runs all tests. `make test-system` leaves out those that are marked `ignore`, because they wait for long timers.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests drive real clocks, sockets and processes, and fail by panicking"
)]

mod deployment;

mod cells;

mod data;

mod nodes;

mod shards;

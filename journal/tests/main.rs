//! All tests in this folder form one binary, because each additional binary would add a link step to the build.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests drive real clocks, sockets and processes, and fail by panicking"
)]

mod bases;
mod cluster;
mod failed_disk;
mod power_cut;
mod quorum;
mod reads;
mod regions;
mod replication;
mod reports;
mod standard;

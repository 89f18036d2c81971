//! Tests each guarantee with real processes. `make test` builds this program, and not the much larger program `system`.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests drive real clocks, sockets and processes, and fail by panicking"
)]

mod failover;

mod hazards {
    mod append;
    mod lease;
    mod settings;
}

mod proxy {
    mod capture;
    mod dirty_reads;
    mod round_trip;
}

mod shards {
    mod hazards;
}

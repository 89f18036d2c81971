//! All tests of this folder form one binary, because each further binary would be linked separately.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests drive real clocks, sockets and processes, and fail by panicking"
)]

mod common;
mod given_by_clients;
mod not_by_bytes;
mod real_servers;
mod what_was_stored;

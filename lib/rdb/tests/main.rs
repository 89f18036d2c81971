//! All tests of this folder form one binary, so that the build runs the linker only once for them.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests drive real clocks, sockets and processes, and fail by panicking"
)]

mod common;
mod logical_content;
mod real_servers;
mod restore_by_client;
mod stored_digests;

//! All tests of this folder form one binary, because each further binary would be linked separately.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests drive real clocks, sockets and processes, and fail by panicking"
)]

mod base;
mod common;
mod compaction;
mod guards;
mod program;
mod psync;
mod rebuild;
mod stream;

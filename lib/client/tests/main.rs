//! All tests of this folder form one binary, because each further binary would be linked separately.
#![allow(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "tests drive real clocks, sockets and processes, and fail by panicking"
)]

mod append;
mod bootstrap;
mod client;
mod codes;
mod fake;
mod send_bounds;
mod tail;

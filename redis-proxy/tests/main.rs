//! Tests the client path with a real server and no journal. Clients share connections, unless a test chooses another [`mode`].
#![expect(clippy::unwrap_used, reason = "helpers of a test: a failure is the test's")]

mod busy_scripts;
mod clean_reads;
mod dedicated;
mod fake_journal;
mod kept_logins;
mod large;
mod logins;
mod mode;
mod path;
mod shared;
mod unread;

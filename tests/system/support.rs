//! Helpers that several test modules share. The helpers contain no tests.

pub(crate) mod cells;
pub(crate) mod client_mode;
pub(crate) mod history;
pub(crate) mod lone_service;
pub(crate) mod queue_load;
pub(crate) mod raw_journal;
pub(crate) mod read_ports;
pub(crate) mod scripts;
pub(crate) mod second_proxy;

/// A flag for the proxies of a test with caching or blocked clients. A stall would let the default lease lapse, which closes those clients.
pub(crate) const LONG_LEASE: &str = "--lease-ms=20000";

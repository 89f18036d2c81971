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

pub(crate) use redoubt_tests::LONG_LEASE;

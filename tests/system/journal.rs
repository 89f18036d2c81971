//! Tests journal nodes as real processes.

mod bad_input;
mod invalid_requests;
mod large_values;
pub(crate) mod membership;
mod merge;
mod named;
mod node_failures;
mod recover;
mod replace_member;
mod signals_and_limits;
mod stalled_readers;

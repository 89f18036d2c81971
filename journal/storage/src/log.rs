//! Orders the writes to the log, and serves its reads.

pub(super) mod cache;
pub(super) mod duties;
pub(super) mod file_reads;
pub(super) mod locate;
pub(super) mod reader;
pub(super) mod state;
pub(super) mod sync_latency;
pub(super) mod tally;
pub(super) mod write_queue;
pub(super) mod writer;

//! Orders the writes to the log, and serves its reads.

pub(super) mod background_jobs;
pub(super) mod cache;
pub(crate) mod counters;
pub(crate) mod file_reads;
pub(crate) mod locate;
pub(crate) mod reader;
pub(crate) mod state;
pub(super) mod sync_latency;
pub(crate) mod write_queue;
pub(crate) mod writer;

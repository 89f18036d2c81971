//! Keeps the latest reports of the cells and the replays, in the leader's memory. No report is in the log.

pub(crate) mod cells;
pub(crate) mod replicas;
mod writer_clock;

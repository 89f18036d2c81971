//! This module connects openraft to one copy of a journal. `log_store` connects it to the editlogs, `state_machine` to admission, and
//! `transport/` to the other nodes. `consensus` is the handle through which the copy's jobs use Raft. `disk_state` keeps the conditions that
//! the followers report, and `followers` their progress. `restraint` holds back requests and pre-votes.
//!
//! openraft decides which records the log holds. [`crate::admission`] decides whether the journal accepts a request, and [`crate::storage`]
//! owns the disk. This module reports a position as confirmed only after a quorum has responded.

pub(crate) mod address_table;
pub(crate) mod checkpoint;
pub(crate) mod completion;
pub(crate) mod config;
mod confirm_tail;
pub(crate) mod consensus;
pub(crate) mod disk_state;
pub(crate) mod followers;
pub(crate) mod index_pages;
pub(crate) mod log_store;
pub(crate) mod read_index;
pub(crate) mod restraint;
mod snapshots;
pub(crate) mod state_machine;
pub(crate) mod transport;
pub(crate) mod types;

pub use checkpoint::CheckpointEvery;
pub(crate) use checkpoint::event_to_wire;
pub use consensus::ProposeError;
pub use disk_state::Condition;
pub use state_machine::{JournalState, Progress, WriterSummary};
pub(crate) use transport::connections::{Peers, channel};
pub(crate) use transport::envelope::call_within;
pub use types::Peer;

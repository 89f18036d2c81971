//! This module runs consensus for one copy of a journal ([`JournalCopy`], in `copy`). `log_store` connects openraft to the editlogs, and
//! `state_machine` connects openraft to admission. `transport/` carries requests between nodes, `election/` sends heartbeats and chooses
//! the leader, and `members/` changes the membership and tracks addresses.
//!
//! openraft decides which records the log holds. [`crate::admission`] decides whether the journal accepts a request, and [`crate::storage`]
//! owns the disk. This module guarantees that a proposal is applied on this node before the proposal's result is returned. The module also
//! reports a position as confirmed only after a quorum has responded. No other module sees Raft's terms and indexes.

pub(crate) mod checkpoint;
mod completion;
pub(crate) mod config;
mod confirm_tail;
pub(crate) mod consensus;
mod copy;
pub(crate) mod election;
pub(crate) mod index_pages;
mod log_store;
pub(crate) mod members;
pub(crate) mod open;
pub(crate) mod proposal;
mod read_index;
mod snapshots;
pub(crate) mod state_machine;
pub(crate) mod transport;
pub(crate) mod types;

pub use crate::compat::in_raft::*;
pub use checkpoint::CheckpointEvery;
pub(crate) use checkpoint::event_to_wire;
pub use config::{MetadataStore, NodeConfig, NodeError, ProposeError};
pub use copy::JournalCopy;
pub use members::{Change, ChangeProgress, MEMBERS_MAX, MemberHealth};
pub(crate) use open::{CopyConfig, NamedJournal};
pub use proposal::PendingProposal;
pub use state_machine::{JournalState, Progress, WriterSummary};
pub(crate) use transport::connections::{Peers, channel};
pub(crate) use transport::envelope::{call_within, describe_status};
pub use transport::service::RaftService;
pub use types::Peer;

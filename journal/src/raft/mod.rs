//! Consensus: openraft over the segments, and the journal's state machine over openraft.
//!
//! Decides nothing by itself: what is agreed on is openraft's, what is admitted is [`crate::append`]'s, what
//! is on disk is [`crate::segment`]'s. It promises that an answer to a proposal was applied on this node, and that a
//! confirmed position was confirmed by a quorum. Raft's terms and indexes end here.

mod addresses;
mod aside;
mod bases;
mod checkpoint;
mod coalesce;
mod condition;
mod config;
mod fetch;
pub(crate) mod frames;
mod legs;
mod log_store;
mod machine;
mod member;
mod network;
mod node;
mod open;
mod outlook;
mod pace;
mod pages;
mod peers;
mod proposal;
mod pulse;
mod read_index;
mod readiness;
mod repair;
mod service;
mod steward;
mod survivor;
mod trim;
mod types;
mod usage;

pub use bases::{BaseCommand, BaseDoubt, Standpoint};
pub use checkpoint::CheckpointEvery;
#[cfg(any(test, fuzzing))]
pub(crate) use checkpoint::fuzz as fuzz_checkpoint;
pub(crate) use checkpoint::{admission_at, event_to};
pub use condition::Condition;
pub use config::{MetadataStore, NodeConfig, NodeError, ProposeError};
pub use machine::{JournalState, Progress, WriterSummary};
pub use member::{Change, Changing, MEMBERS_MAX, Standing};
pub(crate) use network::said;
pub use node::Node;
pub(crate) use open::{CopyConfig, Named};
pub(crate) use outlook::DiskNeeds;
pub(crate) use peers::Peers;
pub use proposal::Proposed;
pub use repair::{Repair, RepairService};
pub use service::RaftService;
pub use survivor::{LogEnd, Pace, Survivor, SurvivorError, furthest};
pub use types::Peer;
pub use usage::Usage;

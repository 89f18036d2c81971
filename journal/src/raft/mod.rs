//! Runs consensus. It connects openraft to the editlogs below and to the journal's state machine above.
//!
//! openraft decides the log, [`crate::append`] decides admission, and [`crate::storage`] owns the disk. This module guarantees that a
//! proposal is applied on this node before its result is returned. It also reports a position as confirmed only after a quorum has
//! responded. Raft's terms and indexes do not leave this module.

mod addresses;
mod aside;
mod bases;
mod calls;
mod checkpoint;
mod coalesce;
mod condition;
mod config;
mod consensus;
mod envelope;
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
mod repair;
mod service;
mod steward;
mod survivor;
mod trim;
mod types;
mod usage;

pub use bases::{BaseCheckError, BaseCommand, StreamPosition};
pub use checkpoint::CheckpointEvery;
#[cfg(any(test, fuzzing))]
pub(crate) use checkpoint::fuzz as fuzz_checkpoint;
pub(crate) use checkpoint::{admission_at, event_to_wire};
pub use condition::Condition;
pub use config::{MetadataStore, NodeConfig, NodeError, ProposeError};
pub(crate) use envelope::describe_status;
pub use machine::{JournalState, Progress, WriterSummary};
pub use member::{Change, ChangeProgress, MEMBERS_MAX, MemberHealth};
pub use node::JournalCopy;
pub(crate) use open::{CopyConfig, NamedJournal};
pub(crate) use outlook::DiskNeeds;
pub(crate) use peers::{Peers, channel};
pub use proposal::PendingProposal;
pub use repair::{Repair, RepairService};
pub use service::RaftService;
pub use survivor::{LogEnd, Survivor, SurvivorError, WriteRate, furthest};
pub use types::Peer;
pub use usage::Usage;

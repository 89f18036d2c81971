//! Admission decides which entries of the Raft log become part of the journal.
//!
//! It applies entries in log order, and derives the position, epoch, session and lineage from the log alone. So all nodes that have applied
//! the same log reach the same decisions.
//!
//! These decisions must not depend on sockets, files, clocks or on which node leads. Only the decision to grant a lease needs a clock.
//! [`lease`] makes that decision, and the state machine then checks that no renewal was applied after the decision.

mod command;
mod events;
mod index;
mod lease;
mod log_entry;
mod outcome;
mod region;
mod settings;
mod shard;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use command::{Acquire, Adopt, AppendEntry, Command, DecodeError, Genesis, NewBase};
pub(crate) use events::{Event, EventKind, Events};
pub(crate) use index::{EntryIndex, IndexEntry, Seek};
pub(crate) use lease::{LeaseDecision, LeaseKeeper};
pub(crate) use log_entry::LogEntry;
pub(crate) use outcome::{AdmissionOutcome, AdmissionState, Refused, WriterState};
pub(crate) use redoubt_types::{Position, Session};
pub(crate) use region::{RegionChange, RegionEntry, RegionRecord, SourceWriter};
pub(crate) use settings::{SettingsChange, copy_settings};
pub(crate) use shard::{ShardChange, await_other_shards, copy_slots};
pub(crate) use state::Admission;

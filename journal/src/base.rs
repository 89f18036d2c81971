//! Manages bases. A base is an RDB file of the whole dataset at one offset, and replaces the journal before that offset.
//!
//! The leader decides when the next base is `due`, and chooses the replay that makes it (`schedule`). Each node receives the RDB outside
//! the log: `directory` stores the file beside its `checksums`, and `store` is the interface for the rest of the node. `commit` checks the
//! base against the log, and `compaction` makes it the journal's base with a log entry ([`crate::admission::NewBase`]). A node that lacks
//! the base downloads it (`fetch`). `retention` decides how much history to keep, and `trim` removes the rest.
//!
//! A node either has a complete base with matching checksums, or does not have that base at all. This holds even after a crash at any step.

mod checksums;
pub mod commit;
pub(crate) mod compaction;
mod directory;
mod due;
pub(crate) mod fetch;
mod retention;
mod schedule;
mod store;
pub(crate) mod trim;

pub use crate::compat::in_base::*;
pub use directory::{BaseSpaceReport, PutError, ReadBaseError};
pub use retention::{RetainedHistory, Retention};
pub use schedule::{CompactionSchedule, CompactionState, CompactionThresholds, Offer};
pub use store::{BaseStore, Incoming};

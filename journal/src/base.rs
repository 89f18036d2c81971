//! Manages bases. A base is an RDB file of the whole dataset at one offset, and replaces the journal before that offset.
//!
//! Each node receives a base's RDB outside the log. The module `directory` stores the file, and `store` is the interface for the rest of the
//! node. A log entry ([`crate::admission::NewBase`]) then makes the base the journal's current base. The leader chooses the replay that makes
//! the next base (`schedule`). `crate::raft` decides how much of the log to trim.
//!
//! A node either has a complete base with matching checksums, or does not have that base at all. This holds even after a crash at any step.

mod checksums;
pub mod commit;
mod directory;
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

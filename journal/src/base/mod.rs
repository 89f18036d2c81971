//! Manages bases. A base is an RDB file of the whole dataset at one offset, and replaces the journal before that offset.
//!
//! Each node receives a base's RDB outside the log. The module `shelf` stores the file, and `store` is the interface for the rest of the
//! node. A log entry ([`crate::append::NewBase`]) then makes the base the journal's current base. The leader chooses the replay that makes
//! the next base (`turn`). `crate::raft` decides how much of the log to trim.
//!
//! A node either has a complete base with matching checksums, or does not have that base at all. This holds even after a crash at any step.

mod retention;
mod shelf;
mod store;
mod sums;
mod turn;

pub use retention::{RetainedHistory, Retention};
pub use shelf::{BaseSpaceReport, PutError, ReadBaseError};
pub use store::{BaseStore, Incoming};
pub use turn::{CompactionSchedule, CompactionState, CompactionThresholds, Offer};

//! Replaces the oldest part of the log with a [base](crate::base).
//!
//! The `leader` decides when the next base is `due`, and chooses the replay that makes it (`schedule`). It then makes that base the
//! journal's base with a log entry ([`crate::admission::NewBase`]). On each node, `retention` decides how much history to keep by the bases' `ages`,
//! and `trim` removes the rest. The leader also passes `notes` between the replays, and an administrator's `orders` for a repair to one of them.

pub(crate) mod ages;
mod due;
pub(crate) mod history;
pub(crate) mod leader;
pub(crate) mod notes;
pub(crate) mod orders;
mod retention;
mod schedule;
pub(crate) mod trim;

pub use retention::Retention;
pub use schedule::{CompactionSchedule, CompactionState, CompactionThresholds, Offer};

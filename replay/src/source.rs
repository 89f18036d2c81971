//! Reads from the journal: its confirmed position, the stream's state at an offset, and the bytes that may be sent to a replica.

mod confirmed;
mod history;
mod plan;
#[cfg(test)]
mod plan_tests;

pub(crate) use confirmed::confirmed;
pub use history::{HistoryError, Moment};
pub(crate) use history::{PositionSearch, StreamPosition, find_position, next_entry, position_after_tail};
pub(crate) use plan::{LinkAction, LinkPlan, PlanError};

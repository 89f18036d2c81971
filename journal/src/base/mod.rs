//! Manages bases. A base replaces all of the journal before an offset.
//!
//! Each node receives a base's RDB outside the log. `shelf` stores it, and `store` is the interface for the rest of the node. A log entry
//! ([`crate::append::NewBase`]) makes it the journal's current base. The leader chooses the replay that makes the next base (`turn`).
//! `crate::raft` decides how much of the log to trim.
//!
//! A node holds a base whole and with matching checksums, or not at all, even after a crash at any step.

mod retention;
mod shelf;
mod store;
mod sums;
mod turn;

pub use retention::{Kept, Retention};
pub use shelf::{PutError, ReadBaseError, ShelfRoom};
pub use store::{BaseStore, Incoming};
pub use turn::{FoldAfter, Folding, Offer, Turns};

//! Admission decides which entries of the log join the journal.
//!
//! It applies entries in log order, and derives the position, epoch, session and lineage from the log alone. So all nodes that have applied
//! the same log reach the same decisions.
//!
//! It must not know sockets, files, clocks or the leader. Only the decision to grant a lease needs a clock. [`lease`] makes that decision,
//! and the state machine then checks that no renewal was applied after the decision.

mod admission;
mod command;
mod events;
mod index;
mod lease;
#[cfg(test)]
mod tests;
mod verdict;

pub use admission::Admission;
pub use command::{Acquire, Adopt, AppendEntry, Command, DecodeError, Genesis, NewBase};
pub use events::{Event, EventKind, Events};
pub use index::{EntryIndex, IndexEntry, Seek};
pub use lease::{LeaseDecision, LeaseKeeper};
pub use verdict::{
    AdmissionOutcome, AdmissionState, Frame, Granted, Position, Refused, Session, WriterState,
};

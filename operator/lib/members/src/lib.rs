//! Changes the members of a journal or of etcd until they match the list in a file.
//!
//! [`Quorum::plan`] reads the file, asks the hosts and the service for their state, and returns one step. [`Quorum::perform`] carries out
//! that step. Nothing is stored between steps, so any operator can continue after another operator was interrupted.
//!
//! This crate does not deal with the operator's lease, or with how a host runs a member. Only the modules `etcd`, `journal` and `quorum` do
//! I/O.

mod file;

mod etcd;
mod journal;
mod memory;
mod observed;
mod outage;

mod flags;
mod plan;
mod step;

mod quorum;

pub use quorum::Quorum;
pub use step::{Outcome, Plan, Step};

/// The service whose members a file lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// Redoubt's journal nodes.
    Journal,
    /// etcd 3.4 or later.
    Etcd,
}

//! The operator: it makes instances and quorums match their declaration.
//!
//! ```text
//! declaration ─┐
//! record ──────┼─▶ plan ─▶ store ─▶ perform ─▶ store
//! observe ─────┘   (pure)  (task)              (event)
//! ```
//!
//! No acknowledged write of a cell depends on the operator: the journal alone decides which cell may serve.

mod context;
mod flags;
mod program;
mod service;

mod declaration;
mod observed;
mod observer;
mod record;

mod plan;
mod task;

mod perform;
mod quorum;
mod reconcile;
mod server;
mod shards;
mod stored;

mod metrics;
mod monitor;
mod report;

pub use context::HostSites;
pub use flags::Flags;
pub use program::{main, run};

//! Tracks which cell of a journal serves, and reports this cell's state.
//!
//! This knowledge decides only where clients are sent and which cell is asked first. The journal's epochs decide who may write.

pub(crate) mod health;
pub(crate) mod holder;
pub mod peer;
mod port;
pub(crate) mod reader_ports;
pub(crate) mod report;
pub(crate) mod sentinel;
pub(crate) mod stale;
pub(crate) mod warnings;
pub mod whereabouts;

use tokio::sync::watch;

/// Why this cell does not serve, as reported by the takeover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Waits {
    /// The reason, as a sentence.
    pub(crate) why: String,
    /// Whether an administrator must act.
    pub(crate) refused: bool,
}

/// The state that the parts of a cell share.
#[derive(Clone, Debug)]
pub(crate) struct Told {
    /// The current writer.
    pub(crate) whereabouts: watch::Receiver<whereabouts::Whereabouts>,
    /// Why this cell does not serve.
    pub(crate) waits: watch::Receiver<Waits>,
    /// The last observation of this cell's server.
    pub(crate) server: watch::Receiver<report::Seen>,
}

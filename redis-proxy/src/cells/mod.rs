//! The cells of a journal: which one serves, and what this one tells of itself.
//!
//! What is known here decides only where clients are sent and who is asked first. Who may write is decided by the journal's epochs.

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

/// Why this cell does not serve, as the takeover tells it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Waits {
    /// In a sentence.
    pub(crate) why: String,
    /// Somebody has to do something.
    pub(crate) refused: bool,
}

/// What the parts of a cell tell each other.
#[derive(Clone, Debug)]
pub(crate) struct Told {
    /// Who writes.
    pub(crate) whereabouts: watch::Receiver<whereabouts::Whereabouts>,
    /// Why this cell does not.
    pub(crate) waits: watch::Receiver<Waits>,
    /// How its server is.
    pub(crate) server: watch::Receiver<report::Seen>,
}

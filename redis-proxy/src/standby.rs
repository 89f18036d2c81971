//! Tracks which cell of a journal serves, and reports this cell's state.
//!
//! The proxy uses this information only to decide where to send clients and which cell to ask first. The journal's epochs decide which cell
//! may write.

mod fitness;
pub(crate) mod health;
pub(crate) mod holder;
pub(crate) mod observe;
mod own_server;
pub mod peer_tls;
pub(crate) mod relay;
pub(crate) mod replay_check;
pub(crate) mod replica;
pub(crate) mod report;
pub mod serving_cell;
pub(crate) mod warnings;

use crate::service::Service;
use crate::session::Session;
use redoubt_client::CellResponse;
use std::sync::Arc;
use tokio::sync::watch;

/// Why this cell does not serve. The code that tries to take over reports this reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StandbyReason {
    /// The reason, as a sentence.
    pub(crate) why: String,
    /// Whether an administrator must act.
    pub(crate) refused: bool,
}

/// The state that the parts of a cell share.
#[derive(Clone, Debug)]
pub(crate) struct CellStatus {
    /// The current session, if this cell serves.
    pub(crate) serving: watch::Receiver<Option<Arc<Session>>>,
    /// The current writer.
    pub(crate) writer_location: watch::Receiver<serving_cell::WriterLocation>,
    /// Why this cell does not serve.
    pub(crate) standby_reason: watch::Receiver<StandbyReason>,
    /// The last observation of this cell's server.
    pub(crate) server: watch::Receiver<observe::ServerObservation>,
    /// The result of this cell's probe.
    pub(crate) service: watch::Receiver<Service>,
    /// The leader's response to this cell's last report.
    pub(crate) leader: watch::Receiver<CellResponse>,
    /// The users and parameters that a standby's server has.
    pub(crate) settings: watch::Receiver<crate::settings::apply::ApplyStatus>,
    /// Whether this cell never takes over.
    pub(crate) is_read_replica: bool,
}

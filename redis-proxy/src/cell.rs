//! Knows the cell's server, the journal's writer, the slots and the users, whatever the cell's role is.
//!
//! [`server`] inspects and changes the server, and [`observe`] does so twice a second. [`serving_cell`] tracks which cell serves. That only
//! decides where clients go: the journal's epochs decide which cell may write. [`service`] measures whether clients are served, and
//! [`report`] tells the journal's leader. [`settings`] keeps users and parameters in the journal, and [`shard`] keeps a shard's slots.

pub(crate) mod access;
pub(crate) mod compatibility;
pub mod configuration;
pub(crate) mod durations;
mod fitness;
pub(crate) mod full_journal;
pub(crate) mod holder;
pub(crate) mod keep_backlog;
pub(crate) mod links;
pub(crate) mod observe;
pub(crate) mod peer_tls;
pub(crate) mod replay_check;
pub(crate) mod report;
pub(crate) mod server;
pub(crate) mod server_state;
pub(crate) mod service;
pub mod serving_cell;
pub(crate) mod settings;
pub(crate) mod shard;
pub(crate) mod stopped;
pub(crate) mod warnings;

use crate::cell::service::Service;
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
    pub(crate) settings: watch::Receiver<crate::cell::settings::apply::ApplyStatus>,
    /// Whether this cell never takes over.
    pub(crate) is_read_replica: bool,
}

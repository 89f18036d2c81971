//! Holds the channels on which a cell publishes its state.

use crate::cell::StandbyReason;
use crate::cell::observe::ServerObservation;
use crate::cell::service::Service;
use crate::cell::serving_cell::WriterLocation;
use crate::session::context::CellContext;
use redoubt_types::Epoch;
use tokio::sync::watch;

/// The channels between the takeover and the tasks that report the cell's state.
pub(super) struct Signals {
    /// The current writer, according to the journal.
    pub(super) writer_location: watch::Sender<WriterLocation>,
    /// Why this cell does not serve.
    pub(super) standby_reason: watch::Sender<StandbyReason>,
    /// The last observation of the server.
    pub(super) server_observation: watch::Sender<ServerObservation>,
    /// The epoch that must end because a handover to another cell was requested.
    pub(super) hand_over: watch::Sender<Option<Epoch>>,
    /// Why the current session refuses a handover. Empty if it allows one.
    pub(super) hand_over_refusal: watch::Sender<String>,
    /// The result of the current session's probe.
    pub(super) service: watch::Sender<Service>,
    /// Why the cell waits for a compaction before it takes over.
    pub(super) awaited_compaction: watch::Sender<Option<String>>,
}

impl Signals {
    pub(super) fn new(context: &CellContext) -> Self {
        let location = WriterLocation::new(context.holder, context.reached_at.clone());
        Signals {
            writer_location: watch::Sender::new(location.with_journal(context.client.clone())),
            standby_reason: watch::Sender::default(),
            server_observation: watch::Sender::default(),
            hand_over: watch::Sender::default(),
            hand_over_refusal: watch::Sender::default(),
            service: watch::Sender::default(),
            awaited_compaction: watch::Sender::default(),
        }
    }
}

//! Holds the state that the connections and tasks of the stale-reads port share.

use super::freshness::{RecentTails, SubscriberStatus};
use crate::context::CellContext;
use crate::standby::CellStatus;
use redoubt_env::Env;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// The state that all connections share.
pub(super) struct SharedState {
    pub(super) env: Env,
    pub(super) context: Arc<CellContext>,
    /// Shows whether the server is fit to take over as master. If it is not, its data can't be trusted for reads either.
    pub(super) status: CellStatus,
    pub(super) tails: watch::Receiver<RecentTails>,
    /// Says whether clients may subscribe, or whether their connections must be closed. The server is polled only while this channel has a
    /// receiver.
    pub(super) subscriber_status: watch::Sender<SubscriberStatus>,
    /// The commands that the server flags as read-only.
    pub(super) read_commands: watch::Receiver<BTreeSet<String>>,
    /// The name of a command that no server knows and no client can guess.
    pub(super) marker: String,
}

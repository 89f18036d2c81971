//! Holds the parts that a session gets after its creation. None of them knows the session.

use super::unblocker::Unblocker;
use crate::backlog::Backlog;
use crate::hold::ServerCommands;
use crate::settings::record::Recorder;
use crate::shard::ShardSession;
use std::sync::{Arc, Mutex, OnceLock};

/// The optional parts of one session.
#[derive(Debug, Default)]
pub(crate) struct Services {
    /// Commits the changes of users and parameters. A cell sets it before the first client.
    pub(crate) recorder: OnceLock<Arc<Recorder>>,
    /// A shard's cell sets this before the first client.
    pub(crate) shard: OnceLock<Arc<ShardSession>>,
    /// The commands whose replies come from the server itself, and not from a script or module.
    pub(crate) server_commands: OnceLock<Arc<ServerCommands>>,
    /// The server's backlog at the last inspection.
    pub(crate) backlog: Arc<Mutex<Backlog>>,
    pub(crate) unblocker: Unblocker,
}

//! Holds the parts that a session gets after its creation. The floors above supply some of them, through the traits in this file.

use super::EndReason;
use super::backlog::Backlog;
use super::client_limits::ClientLimits;
use super::hold::ServerCommands;
use super::subscribers::{Arrivals, Departures};
use super::unblocker::Unblocker;
use super::upstream::Control;
use super::upstream::barrier::BarrierResult;
use super::upstream::conditions::ConditionReader;
use super::upstream::rewrites::Rewrites;
use redoubt_env::net::BoxFuture;
use redoubt_types::{Epoch, Offset, RecentPeak};
use std::any::Any;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, OnceLock};

/// Work that must be complete before a barrier of the dedicated connections is sent.
pub(crate) trait BeforeBarrier: Any + Debug + Send + Sync {
    /// Runs after a batch is sealed. An error stands for the barrier's result, and the barrier is not sent.
    fn run<'a>(&'a self, epoch: Epoch, control: &'a mut Control) -> BoxFuture<'a, Result<(), BarrierResult>>;
}

/// A check that sees every captured byte before the journal does.
pub(crate) trait BeforeAppend: Any + Debug + Send + Sync {
    /// Checks the bytes that begin at `start`. An error ends the session, and the bytes are not appended.
    fn on_captured(&self, start: Offset, bytes: &[u8]) -> Result<(), EndReason>;
}

/// The optional parts of one session.
#[derive(Debug, Default)]
pub(crate) struct Services {
    /// Commits the changes of users and parameters. A cell sets it before the first client.
    pub(crate) before_barrier: OnceLock<Arc<dyn BeforeBarrier>>,
    /// Guards a shard's slots. A shard's cell sets it before the first client.
    pub(crate) before_append: OnceLock<Arc<dyn BeforeAppend>>,
    /// The commands whose replies come from the server itself, and not from a script or module.
    pub(crate) server_commands: OnceLock<Arc<ServerCommands>>,
    /// The server's backlog at the last inspection.
    pub(crate) backlog: Arc<Mutex<Backlog>>,
    pub(crate) client_limits: Arc<ClientLimits>,
    pub(crate) unblocker: Unblocker,
    pub(crate) conditions: ConditionReader,
    pub(crate) rewrites: Arc<Rewrites>,
    pub(crate) arrivals: Arrivals,
    pub(crate) departures: Departures,
    /// The longest time that the server has recently needed for a reply.
    pub(crate) longest_server_time: RecentPeak,
}

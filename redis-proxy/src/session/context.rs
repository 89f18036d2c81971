//! Holds the values that all parts of a cell share.

use crate::session::config::Config;
use crate::session::upstream::Upstream;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_types::HolderId;

/// The values that never change while the proxy runs.
pub(crate) struct CellContext {
    pub(crate) env: Env,
    pub(crate) config: Config,
    pub(crate) client: Client,
    pub(crate) upstream: Upstream,
    /// The id under which this process holds the lease. It is random per process, so that a lease belongs to exactly one process (H14).
    pub(crate) holder: HolderId,
    /// The port that clients connect to. `reached_at` is the address at which other cells reach this cell.
    pub(crate) port: u16,
    pub(crate) reached_at: Option<String>,
}

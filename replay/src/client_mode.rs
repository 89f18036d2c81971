//! Client mode: applies the journal in order to any RESP server (the *target*), as an ordinary client.
//!
//! This mode is for servers that don't accept REPLICAOF. One key on the target stores the target's *position* in the journal. The target
//! holds exactly the result of the stream up to that position (docs/guides/client-mode.md). Two rules guarantee this. Each batch of
//! commands is written in the same transaction as the new position, and only one program writes at a time. After the replay or the target
//! has failed, the replay resumes at the stored position.
//!
//! The replay never guesses whether a batch was applied. If the connection breaks or no reply comes, the next connection reads the
//! position. A batch from an abandoned connection can't do harm if it arrives late. Each batch follows a WATCH of the position key, so its
//! EXEC does nothing once the position has changed.
//!
//! The data passes through these modules in order:
//! - `transactions` splits the journal's stream into transactions.
//! - `translate` turns them into commands, using `filter`, `partial`, `expiry` and `master_only`.
//! - `batch` builds the batches and interprets the replies.
//! - `target` is the connection, and `position` records how much of the journal the target has applied.
//!
//! `rate_limit`, `progress`, `endpoint` and `detach` are not on that path. An empty target first loads a base: the module `base` turns the
//! base into commands, and `load` sends them. All modules are pure except `target`, `progress`, `apply`, `load`, `detach` and [`follow`].

mod apply;
mod base;
pub(crate) mod batch;
mod detach;
pub(crate) mod endpoint;
mod expiry;
pub(crate) mod filter;
mod follow;
mod load;
mod position;
mod progress;
mod rate_limit;
#[cfg(test)]
mod sample_commands;
pub(crate) mod target;
mod transactions;
pub(crate) mod translate;

pub use base::BaseError;
pub use batch::Failure;
pub use detach::{DetachReport, detach};
pub use endpoint::{Endpoint, EndpointError};
pub use filter::{Filter, parse_prefix};
pub use follow::follow;
pub use position::Unfollowable;
pub use transactions::TransactionError;
pub use translate::TranslateError;

use redoubt_client::TailError;
use redoubt_types::{ClusterId, JournalName, Offset};
use target::TargetError;

/// The settings of client mode.
#[derive(Clone, Debug)]
pub struct SinkConfig {
    /// The target.
    pub into: Endpoint,
    /// The key that holds the position. It is in the target's database 0.
    pub position_key: String,
    /// The parts of the stream to exclude.
    pub filter: Filter,
    /// Whether the target may evict keys.
    pub allows_eviction: bool,
    /// The maximum number of commands per second.
    pub commands_per_second_max: Option<u32>,
    /// Whether to stop at the journal's tail instead of following new writes. A quorum confirms that tail when the replay starts.
    pub until_tail: bool,
    /// The journal's nodes, `host:port` each.
    pub endpoints: Vec<String>,
    /// The journal.
    pub journal: JournalName,
    /// The expected cluster. `None` accepts the cluster that the endpoints belong to.
    pub cluster: Option<ClusterId>,
    /// This replay's name in `redoubt status`.
    pub name: String,
    /// Where the metrics are served.
    pub metrics: Option<redoubt_metrics::MetricsPort>,
}

/// Why client mode has stopped. Temporary failures are retried, and never appear here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SinkError {
    /// The server is not a valid target.
    #[error("{target} can't be the target of client mode: {why}")]
    Unfit {
        /// Its address.
        target: String,
        /// The reason.
        why: Unfollowable,
    },
    /// The target refuses a command that client mode needs.
    #[error("{target}: {why}")]
    Refused {
        /// Its address.
        target: String,
        /// The refused command and the error.
        why: String,
    },
    /// A command from the journal failed on the target.
    #[error(transparent)]
    Failed(Failure),
    /// A transaction can't be applied.
    #[error(transparent)]
    Translate(#[from] TranslateError),
    /// The journal's bytes don't continue the applied stream.
    #[error(transparent)]
    Groups(#[from] TransactionError),
    /// The journal can't be read from the target's position on.
    #[error("the journal can't be read after offset {at}: {error}")]
    Tail {
        /// The target's position.
        at: Offset,
        /// The tail's error.
        error: TailError,
    },
    /// The journal was trimmed past the target's position. The missing writes are in a base, which only an empty target can load.
    #[error(
        "{target} is at offset {at}, but the journal's editlogs begin at {beginning}. The earlier writes are in a base, which \
         only an empty server can load. Empty the target (FLUSHALL, FUNCTION FLUSH), and start again"
    )]
    NeedsBase {
        /// Its address.
        target: String,
        /// Its position.
        at: Offset,
        /// Where the editlogs begin.
        beginning: Offset,
    },
    /// The target can't read the base (H24).
    #[error(
        "{target} is {own} and can't read the journal's base at {at}, which {server} wrote as RDB version {rdb_version}: use \
         that product as the target, in that version or a newer one"
    )]
    UnreadableBase {
        /// Its address.
        target: String,
        /// Its product and version.
        own: String,
        /// The base's offset.
        at: Offset,
        /// The server that wrote the base.
        server: String,
        /// The base's RDB version.
        rdb_version: u32,
    },
    /// The base can't be loaded into the target.
    #[error(transparent)]
    Base(#[from] BaseError),
    /// The connection keeps breaking at the same batch.
    #[error("{target} broke the connection {times} times at the transaction after offset {at}: {why}")]
    Stuck {
        /// Its address.
        target: String,
        /// The number of attempts.
        times: u32,
        /// The target's position.
        at: Offset,
        /// The last error.
        why: String,
    },
    /// The metrics can't be served at the configured address.
    #[error("{0}")]
    Metrics(String),
    /// The configuration names no journal node.
    #[error("no endpoints: name the journal's nodes as host:port,host:port,…")]
    NoEndpoints,
}

/// Converts a target's error to a final error.
fn refused(endpoint: &Endpoint, error: &TargetError) -> SinkError {
    SinkError::Refused {
        target: endpoint.address().to_owned(),
        why: error.to_string(),
    }
}

/// Returns the error for a server that can't be a target.
fn unfit(endpoint: &Endpoint, why: Unfollowable) -> SinkError {
    let target = endpoint.address().to_owned();
    SinkError::Unfit { target, why }
}

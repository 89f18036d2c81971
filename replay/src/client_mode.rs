//! Client mode: applies the journal in order to any RESP server (the *target*), as an ordinary client.
//!
//! This mode is for servers that don't accept REPLICAOF. The target stores its *position* in the journal under one key, and holds exactly
//! the result of the stream up to that position (docs/guides/client-mode.md). The reason is that the position is written in the same
//! transaction as the effects that lead to it, and by one program at a time. After a failure on either side, the replay resumes there.
//!
//! The outcome of a batch is never guessed. If the connection breaks or no reply comes, the next connection reads the position. A batch
//! from an abandoned connection can't do harm later either: it follows a WATCH of the position that it was built for, and EXEC does nothing
//! once that position has changed.
//!
//! In data-path order:
//! - `transactions` splits the tail into transactions.
//! - `translate` turns them into commands, using `filter`, `keys`, `partial`, `expiry` and `master_only`.
//! - `batch` builds the batches and interprets the replies.
//! - `target` is the connection, and `position` records how far the target is.
//!
//! `rate_limit`, `progress`, `endpoint` and `detach` are off that path. An empty target starts from a base, which `base` turns into
//! commands and `load` sends. All modules are pure except `target`, `progress`, `apply`, `load`, `detach` and [`follow`].

mod apply;
mod base;
pub(crate) mod batch;
mod detach;
pub(crate) mod endpoint;
mod expiry;
pub(crate) mod filter;
mod follow;
mod keys;
mod load;
mod position;
mod progress;
mod rate_limit;
pub(crate) mod target;
mod transactions;
pub(crate) mod translate;

pub use base::BaseError;
pub use batch::Failure;
pub use detach::{DetachReport, detach};
pub use endpoint::{Endpoint, EndpointError};
pub use filter::Filter;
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
    /// The key in its database 0 that holds the position.
    pub position_key: String,
    /// The parts of the stream to exclude.
    pub filter: Filter,
    /// The most commands per second.
    pub commands_per_second_max: Option<u32>,
    /// Whether to end at the tail that a quorum confirms at the start.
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
    #[error("{target} can't be followed into: {why}")]
    Unfit {
        /// Its address.
        target: String,
        /// The reason.
        why: Unfollowable,
    },
    /// The target refuses a command that it must allow.
    #[error("{target}: {why}")]
    Refused {
        /// Its address.
        target: String,
        /// The refused command and the error.
        why: String,
    },
    /// An effect failed on the target.
    #[error(transparent)]
    Failed(Failure),
    /// A transaction can't be applied.
    #[error(transparent)]
    Translate(#[from] TranslateError),
    /// The journal's bytes don't continue the applied stream.
    #[error(transparent)]
    Groups(#[from] TransactionError),
    /// The journal can't be read from the target's position on.
    #[error("the journal can't be read behind {at}: {error}")]
    Tail {
        /// The target's position.
        at: Offset,
        /// The tail's error.
        error: TailError,
    },
    /// The journal was trimmed past the target's position. The missing writes are in a base, which only an empty target can load.
    #[error(
        "{target} stands at {at}, but the journal's editlogs begin at {beginning}: what is before that is in a base, which only an empty \
         server is given. Empty it (FLUSHALL, FUNCTION FLUSH), and begin anew"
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
        "{target} is {own} and can't read the journal's base at {at}, which {server} wrote as RDB version {rdb_version}: a server of that make is \
         needed, no older than that"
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
    #[error("{target} broke the connection {times} times at the transaction behind {at}: {why}")]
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

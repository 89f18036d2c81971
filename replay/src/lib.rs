//! Reads and verifies the journal, and replays it in order into stock redis-servers. The replay acts as the master of these servers. If a
//! server does not accept REPLICAOF, the replay can write to it as an ordinary client instead ([`client_mode`]).
//!
//! When a stock server's `REPLICAOF` names this program, the server gets the journal byte for byte over the normal replication protocol.
//! Journal offsets are replication offsets. So a replica's acknowledgement says how much of the journal it has applied, and the offset of a
//! promoted replica continues from the journal's end.
//!
//! A replica receives only bytes that the client library has verified. The replay never adds bytes of its own to a stream that has begun.
//! It never relies on a single journal node's view to answer a PSYNC. It promotes no server except the target of a rebuild.
//!
//! The main modules, in the order in which data flows: `source` reads the journal, `master` serves replicas, and [`client_mode`] implements
//! client mode. [`rebuild`] loads the whole journal into one empty server, and then detaches that server.

mod bad_base;
pub mod client_mode;
mod compact;
mod config;
mod error;
mod feed;
mod master;
mod metrics;
mod rebuild;
pub mod restore;
mod scratch;
mod serve;
mod server;
mod source;

pub use config::{Access, CompactionConfig, Config, ReplicaLogin, ScratchConfig};
pub use error::Error;
pub use feed::{Progress, skipping_failed_commands};
pub use master::refuse_open_port;
pub use rebuild::{RebuildError, RebuildReport, Unfit, rebuild};
pub use restore::point::MomentError;
pub use restore::{RestoreError, RestoreReport, check_rdb, restore};
pub use serve::Replay;
pub use source::{HistoryError, Moment};

use redoubt_env::Env;
use redoubt_env::net::BoxFuture;

/// Serves replicas until the future is dropped. The future is boxed, so that programs that poll it need not compile the whole replay again.
///
/// # Errors
/// When the replay can't start, for example because no endpoint is configured or the listen address can't be bound.
pub fn start(config: Config, env: Env) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        Replay::bind(config, env).await?.serve().await;
        Ok(())
    })
}

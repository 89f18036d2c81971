//! Reads and verifies the journal, and replays it in order into stock redis-servers as their master. In [`client_mode`] it writes as an
//! ordinary client to a server that does not accept REPLICAOF.
//!
//! A stock server whose `REPLICAOF` names this program gets the journal byte for byte over the normal replication protocol. Journal offsets
//! are replication offsets. So a replica's acknowledgement says how much of the journal it has applied, and a promoted replica continues
//! counting from the journal's end.
//!
//! A replica receives only bytes that the client library has verified. The replay never adds bytes of its own to a stream that has begun.
//! It never answers a PSYNC from one node's view alone. It promotes no server except the target of a rebuild.
//!
//! In data-path order: `source` reads the journal, `master` serves replicas, [`client_mode`] implements client mode, and [`rebuild`] makes
//! one empty server equal to the journal and then detaches it.

pub mod client_mode;
mod compact;
mod config;
mod error;
mod feed;
mod keyspace;
mod master;
mod metrics;
mod rebuild;
pub mod restore;
mod scratch;
mod server;
mod source;

mod compat;
pub use compat::*;

pub use config::{Access, CompactionConfig, Config, ScratchConfig};
pub use error::Error;
pub use feed::Progress;
pub use master::Replay;
pub use rebuild::{RebuildError, RebuildReport, Unfit, rebuild};
pub use restore::point::MomentError;
pub use restore::{RestoreError, RestoreReport, restore, restore_into};
pub use source::{HistoryError, Moment};

use redoubt_env::Env;
use redoubt_env::net::BoxFuture;

/// Serves replicas until the future is dropped. The future is boxed, so that programs that poll it need not compile the whole replay again.
///
/// # Errors
/// When the replay can't start, for example because no endpoint is configured or the listen address can't be bound.
pub fn run(config: Config, env: Env) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async {
        Replay::bind(config, env).await?.serve().await;
        Ok(())
    })
}

//! Restores the dataset of one moment as an RDB.
//!
//! A temporary server, the scratch server, receives the data over a replica link and writes the RDB, as it does for a base (H20). A replica
//! does not expire keys by itself. So the RDB includes the keys that have expired since that moment, with their expiry times. If a replica
//! loads the RDB, it keeps those keys until its master deletes them. If a master loads the RDB, it drops them at once.

mod dataset;
pub mod drill;
pub mod into_live;
pub(crate) mod point;
pub mod sharded;

pub use dataset::{RestoreError, RestoreReport};

use crate::config::ScratchConfig;
use crate::scratch::{MEND_KEY, check_loads};
use crate::source::Moment;
use dataset::{RestoredDataset, make_dataset_at, publish};
use point::resolve;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use std::path::Path;

/// Makes an RDB that a server loads. The future is boxed so that only this crate compiles it.
fn make_dataset<'a>(
    env: &'a Env,
    client: &'a Client,
    moment: Moment,
    scratch: &'a ScratchConfig,
    progress: &'a (dyn Fn(String) + Send + Sync),
) -> BoxFuture<'a, Result<RestoredDataset, RestoreError>> {
    Box::pin(async move {
        let point = resolve(env, client, moment).await?;
        let mut dataset = make_dataset_at(env, client, point, scratch, progress).await?;
        dataset.make_loadable(env, scratch, progress).await?;
        Ok(dataset)
    })
}

/// Writes an RDB of the journal as of `moment` to `path`, which must not exist. The directory of `scratch` must be on the same file system.
/// Dropping the future leaves no files behind.
///
/// # Errors
/// When the moment can't be resolved, or the RDB can't be made, loaded or stored. No partial file is left at `path`.
pub async fn restore(
    env: &Env,
    client: &Client,
    moment: Moment,
    scratch: &ScratchConfig,
    path: &Path,
    progress: impl Fn(String) + Send + Sync,
) -> Result<RestoreReport, RestoreError> {
    let dataset = make_dataset(env, client, moment, scratch, &progress).await?;
    publish(env, &dataset.server.rdb(), path)?;
    Ok(dataset.report)
}

/// Checks that a server loads the file `rdb`, which must be below the directory of `scratch`. If the check can't run, it calls `warn` and
/// succeeds.
///
/// # Errors
/// Names the key that a server refuses, and the remedy.
pub async fn check_rdb(
    env: &Env,
    scratch: &ScratchConfig,
    rdb: &Path,
    warn: &(dyn Fn(String) + Send + Sync),
) -> Result<(), String> {
    let checked = check_loads(env, scratch, rdb, warn).await;
    checked.map_err(|refused| format!("{refused}. {MEND_KEY} Then repeat the command"))
}

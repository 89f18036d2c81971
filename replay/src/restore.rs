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
use crate::source::Moment;
use dataset::{RestoredDataset, make_dataset_at, publish};
use into_live::{Given, LiveRestore, Options, Past, Recipient};
use point::resolve;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_env::net::{BoxFuture, Net};
use std::path::Path;
use std::sync::Arc;

/// Makes the RDB. The future is boxed so that only this crate compiles it.
fn make_dataset<'a>(
    env: &'a Env,
    client: &'a Client,
    moment: Moment,
    scratch: &'a ScratchConfig,
    progress: &'a (dyn Fn(String) + Send + Sync),
) -> BoxFuture<'a, Result<RestoredDataset, RestoreError>> {
    Box::pin(async move {
        let point = resolve(env, client, moment).await?;
        make_dataset_at(env, client, point, scratch, progress).await
    })
}

/// Writes an RDB of the journal as of `moment` to `path`, which must not exist. The directory of `scratch` must be on the same file system.
/// Dropping the future leaves no files behind.
///
/// # Errors
/// When the moment can't be resolved, or the RDB can't be made or stored. No partial file is left at `path`.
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

/// Writes the journal's dataset as of `moment` to a target server that is in use. This function connects to the target as an ordinary
/// client. The target may be the journal's own proxy. The RDB is first made in the directory of `scratch`. An interrupted restore can be
/// run again.
///
/// # Errors
/// When the moment can't be resolved, the RDB can't be made, or the target does not receive all of it.
pub async fn restore_into(
    env: &Env,
    client: &Client,
    moment: Moment,
    scratch: &ScratchConfig,
    (net, to): (Arc<dyn Net>, &Recipient),
    progress: impl Fn(String) + Send + Sync,
) -> Result<(RestoreReport, Given), RestoreError> {
    let mut live = LiveRestore::connect(env, net, to, Options::default(), Box::new(drop::<String>)).await?;
    let mut past = Past::of_journal(env, client, moment).await?;
    if live.is_sharded() {
        live.keep_owned_slots(&mut past).await?;
    }
    let mut outcome = live.restore(&past, scratch, &progress).await?;
    // One journal has one dataset, and no key is named that could exclude it.
    Ok((outcome.datasets.remove(0), outcome.given))
}

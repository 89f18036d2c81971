//! Restores one moment of a sharded dataset, with each key once (S16).
//!
//! A shard's data can hold copies of keys that belong to another shard. So `owners` chooses one shard and offset for each slot, a scratch
//! server makes that shard's RDB, and `merge` copies only the keys of the chosen slots. `first_base` starts a new shard with such a file.

mod first_base;
mod merge;
mod owners;

pub use merge::MergedRdb;
pub use owners::{Origin, OwnerError, Part};

use super::dataset::{RestoreError, make_dataset_at};
use super::point::{MomentError, RestorePoint, locate, require_a_write};
use crate::config::{REBUILD_CONFIRM_DEADLINE, ScratchConfig};
use crate::source::Moment;
use futures_util::future::try_join_all;
use merge::Merger;
use owners::History;
use redoubt_client::{Client, ClientError, NoMajority, WriterError};
use redoubt_env::Env;
use redoubt_shards::Slots;
use redoubt_types::{JournalName, Offset, WallTime};

/// Why a sharded dataset was not restored.
#[derive(Debug, thiserror::Error)]
pub enum ShardedError {
    /// A shard's data can't be restored.
    #[error("journal {0}: {1}")]
    Shard(JournalName, Box<RestoreError>),
    /// A journal, or the end of its archive, has no slot record.
    #[error("journal {0} has no record of the slots that it owns")]
    NoRecord(JournalName),
    /// The owner of some slots is unknown.
    #[error(transparent)]
    Owner(#[from] OwnerError),
    /// The files can't be merged.
    #[error("the shards' keys can't be merged: {0}")]
    Merge(#[from] std::io::Error),
    /// A new shard holds other data, or has been served.
    #[error(
        "journal {0} already holds other data, or has been used: choose another name for the new dataset, or delete the existing one"
    )]
    InUse(JournalName),
    /// A journal can't be read.
    #[error(transparent)]
    Journal(#[from] ClientError),
    /// A journal's leader has refused a request, or has not answered.
    #[error(transparent)]
    Request(#[from] WriterError),
    /// No majority of the nodes has accepted a base.
    #[error(transparent)]
    Upload(#[from] NoMajority),
    /// A shard does not have its keys yet.
    #[error("journal {0} lacks its keys, because its restore or adoption has not finished")]
    Loading(JournalName),
}

fn in_shard<E: Into<RestoreError>>(client: &Client) -> impl FnOnce(E) -> ShardedError {
    |error| ShardedError::Shard(client.journal().clone(), Box::new(error.into()))
}

/// The shard and offset from which each slot of a dataset is read.
pub struct DatasetMoment {
    env: Env,
    shards: Vec<Client>,
    parts: Vec<(Part, RestorePoint)>,
}

impl DatasetMoment {
    /// Finds `time`, or else the tail, in all `shards` of a dataset.
    ///
    /// # Errors
    /// When a shard can't be read, or some slot has no single known owner at that moment.
    pub async fn find(
        env: &Env,
        shards: &[Client],
        origin: Origin,
        time: Option<WallTime>,
    ) -> Result<Self, ShardedError> {
        let moment = time.map_or(Moment::Tail, Moment::Time);
        let points = try_join_all(shards.iter().map(|client| async move {
            match locate(env, client, moment).await {
                // The shard may have been added since.
                Err(MomentError::TooOld { .. } | MomentError::BeforeAdoption { .. }) => Ok(None),
                found => found.map(Some).map_err(in_shard(client)),
            }
        }))
        .await?;
        // Read the records last. A record from before a Give would list slots whose keys are deleted at the point that was found.
        let mut histories = Vec::new();
        for (client, point) in shards.iter().zip(&points) {
            let shard = client.shard(REBUILD_CONFIRM_DEADLINE).await?;
            let shard = shard.ok_or_else(|| ShardedError::NoRecord(client.journal().clone()))?;
            if shard.record.is_loading && shard.tail == Offset::ZERO {
                return Err(ShardedError::Loading(shard.journal));
            }
            histories.push(History {
                shard,
                cut: point.as_ref().map(|point| point.position.at),
                continues: point.as_ref().is_some_and(|point| point.position.at < point.tail),
            });
        }
        let (mut parts, mut is_written) = (Vec::new(), Ok(()));
        for part in owners::choose(&histories, origin, moment)? {
            let client = &shards[part.shard];
            let point = match &points[part.shard] {
                Some(point) if point.position.at == part.at => point.clone(),
                _ => locate(env, client, Moment::Offset(part.at))
                    .await
                    .map_err(in_shard(client))?,
            };
            if parts.is_empty() || is_written.is_err() {
                is_written = require_a_write(env, client, &point)
                    .await
                    .map_err(in_shard(client));
            }
            parts.push((part, point));
        }
        is_written.map(|()| DatasetMoment {
            env: env.clone(),
            shards: shards.to_vec(),
            parts,
        })
    }

    /// Returns the parts, each with its last capture time unless it is read at the tail. Every slot is in exactly one part.
    pub fn parts(&self) -> impl Iterator<Item = (&Part, Option<WallTime>)> {
        self.parts.iter().map(|(part, point)| (part, point.captured))
    }

    /// Returns the journal, slots and point of each part.
    pub(super) fn points(&self) -> impl Iterator<Item = (&Client, &Slots, &RestorePoint)> {
        let parts = self.parts.iter();
        parts.map(|(part, point)| (&self.shards[part.shard], &part.slots, point))
    }

    /// Makes one RDB for each item of `layout`, with the keys of those slots and all function libraries. Dropping the future leaves no
    /// files behind. `warn` receives a line for all data that the files lack.
    ///
    /// # Errors
    /// When a shard can't be restored, the files can't be written, or a server does not load them.
    pub async fn make_rdbs(
        &self,
        layout: &[Slots],
        scratch: &ScratchConfig,
        progress: &(dyn Fn(String) + Send + Sync),
        warn: &(dyn Fn(String) + Send + Sync),
    ) -> Result<Vec<MergedRdb>, ShardedError> {
        let mut merger = Merger::new(&self.env, scratch, layout)?;
        for (part, point) in &self.parts {
            let client = &self.shards[part.shard];
            let progress = |text: String| progress(format!("{}: {text}", client.journal()));
            let warn = |text: String| warn(format!("{}: {text}", client.journal()));
            let making = make_dataset_at(&self.env, client, point.clone(), scratch, &progress);
            let dataset = Box::pin(making).await.map_err(in_shard(client))?;
            let (rdb, summary) = (dataset.server.rdb(), &dataset.content.summary);
            merger.add(&rdb, summary, &part.slots, &warn).await?;
        }
        Ok(Box::pin(merger.finish(warn)).await?)
    }
}

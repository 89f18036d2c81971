//! Creates and removes the shards of a dataset, and plans and requests its moves. Also gathers the facts for the verdict on any journal.
//!
//! All state is in the slot records. So a caller may drop any future of this crate at any point, and repeat the call later.

mod check;
mod judge;
mod mirrors;
mod moves;
pub mod plan;
mod questions;
mod shards;
mod survey;

pub use judge::{Judged, Listing, Needs, judge, judge_all};
pub use moves::{BATCH_SLOTS, Progress};
pub use plan::Move;
pub use survey::{all_shards, examine, survey};

use redoubt_client::{Client, ClientError, Freshness, WriterError};
use redoubt_env::Env;
use redoubt_shards::{Change, Shard, SlotMap, shard_name, split_shard_name};
use redoubt_types::limits::ROUND_PAUSE_MAX;
use redoubt_types::{BootTime, JournalName};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The reason that a request did not complete.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The same request would be refused again.
    #[error("{0}")]
    Refused(String),
    /// The same request may succeed later.
    #[error("{0}")]
    Unavailable(String),
}

impl From<WriterError> for Error {
    fn from(error: WriterError) -> Self {
        match error {
            WriterError::Refused { message, .. } => Error::Refused(message),
            error => Error::Unavailable(error.to_string()),
        }
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused { message, .. } => Error::Refused(message),
            error => Error::Unavailable(error.to_string()),
        }
    }
}

/// A sharded dataset, which need not exist yet. Clones share their connections.
#[derive(Clone)]
pub struct Dataset {
    env: Env,
    nodes: Client,
    name: String,
    patience: Duration,
    clients: Arc<Mutex<BTreeMap<JournalName, Client>>>,
}

impl Dataset {
    /// Does no I/O. `nodes` is a client of any journal on the dataset's nodes.
    pub fn new(env: &Env, nodes: &Client, name: &str) -> Self {
        Dataset {
            env: env.clone(),
            nodes: survey::default_client(nodes),
            name: name.to_owned(),
            patience: Duration::from_secs(60),
            clients: Arc::default(),
        }
    }

    /// Sets how long a call waits for a quorum or a serving cell, and how long it repeats an interrupted move. The default is a minute.
    #[must_use]
    pub fn with_patience(self, patience: Duration) -> Self {
        Dataset { patience, ..self }
    }

    /// Returns the dataset's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the journal of the shard with this number.
    ///
    /// # Errors
    /// When no shard can have that name.
    pub fn shard_name(&self, number: u32) -> Result<JournalName, Error> {
        let journal = shard_name(&self.name, number)
            .ok()
            .filter(|journal| self.includes(journal));
        journal
            .ok_or_else(|| Error::Refused(format!("{}-{number} is not a valid name for a shard", self.name)))
    }

    /// Returns all shards, each confirmed by a quorum. The map is empty if the dataset does not exist.
    ///
    /// # Errors
    /// When a shard's journal has no quorum.
    pub async fn map(&self) -> Result<SlotMap, Error> {
        self.poll(|| async {
            let mut map = self
                .nodes
                .slot_map(Freshness::AllConfirmed, self.patience)
                .await?;
            map.shards.retain(|shard| self.includes(&shard.journal));
            map.unavailable.retain(|journal| self.includes(journal));
            if let Some(shard) = map.shards.first()
                && map.unavailable.is_empty()
                && !map.unowned().is_empty()
            {
                // The certificate may cover only some shards. A shard's journal lists the others too.
                map = self
                    .client(shard)
                    .slot_map(Freshness::AllConfirmed, self.patience)
                    .await?;
            }
            match map.unavailable.first() {
                None => Ok(map),
                Some(journal) => Err(Error::Unavailable(format!(
                    "no quorum answers for journal {journal}: see `redoubt health`"
                ))),
            }
        })
        .await
    }

    /// Returns a map whose records were all current at one moment. Only such a map proves that a slot has two owners or none.
    ///
    /// # Errors
    /// When a shard's journal has no quorum, or the records keep changing.
    pub async fn snapshot(&self) -> Result<SlotMap, Error> {
        let revision = |shard: &Shard| (shard.cluster, shard.record.revision);
        let revisions = |map: &SlotMap| Vec::from_iter(map.shards.iter().map(revision));
        self.poll(|| async {
            let (first, second) = (self.map().await?, self.map().await?);
            match revisions(&first) == revisions(&second) {
                true => Ok(second),
                false => Err(Error::Unavailable(format!(
                    "the shards of dataset {} keep changing while they are read: try again later",
                    self.name
                ))),
            }
        })
        .await
    }

    /// Whether a cell serves the shard.
    ///
    /// # Errors
    /// When the shard's journal has no quorum.
    pub async fn is_served(&self, shard: &Shard) -> Result<bool, Error> {
        let writer = self
            .client(shard)
            .describe_with_lease(self.patience)
            .await?
            .writer;
        Ok(writer.serves() && writer.lease_remaining != Some(Duration::ZERO))
    }

    fn includes(&self, journal: &JournalName) -> bool {
        split_shard_name(journal).is_some_and(|(dataset, _)| dataset == self.name)
    }

    fn client(&self, shard: &Shard) -> Client {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        let connect = || self.nodes.of_journal(&shard.journal);
        let client = clients.entry(shard.journal.clone()).or_insert_with(connect);
        if client.cluster().is_some_and(|cluster| cluster != shard.cluster) {
            *client = connect();
        }
        client.clone()
    }

    /// Changes the record of `shard` as an administrator, unless the record has changed since it was read.
    async fn change(&self, shard: &Shard, change: &Change) -> Result<Shard, WriterError> {
        let client = self.client(shard);
        client
            .change_shard(None, shard.record.revision, change, self.patience)
            .await
    }

    /// Repeats `ask` while it fails with [`Error::Unavailable`], until the patience ends.
    async fn poll<T, F: Future<Output = Result<T, Error>>>(&self, ask: impl Fn() -> F) -> Result<T, Error> {
        let ask = || async {
            match ask().await {
                Err(error @ Error::Unavailable(_)) => Err(error),
                answer => Ok(answer),
            }
        };
        let until = self.env.now().plus(self.patience);
        self.env.poll_until(until, ROUND_PAUSE_MAX, ask).await?
    }

    /// Waits before another try. Fails with `obstacle` if the patience that began at `since` has ended.
    async fn pause(&self, since: BootTime, obstacle: String) -> Result<(), Error> {
        if self.env.now().since(since) >= self.patience {
            return Err(Error::Unavailable(obstacle));
        }
        self.env.sleep(ROUND_PAUSE_MAX).await;
        Ok(())
    }
}

impl std::fmt::Debug for Dataset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Dataset")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;

//! Lists and opens the shards of a dataset, on the nodes or in an archive.

use crate::archive;
use crate::args::Source;
use crate::connect::{REQUEST_TIMEOUT, dataset_client};
use crate::failure::Failure;
use redoubt_archive::{Archive, ArchiveError};
use redoubt_client::Client;
use redoubt_dataset::Dataset;
use redoubt_env::Env;
use redoubt_types::{ClusterId, JournalName};

enum Place {
    Nodes(Client),
    Archive(Archive),
}

/// A dataset, which need not exist.
pub(super) struct Shards {
    env: Env,
    pub(super) name: JournalName,
    place: Place,
}

impl Shards {
    pub(super) fn new(env: &Env, source: &Source, name: &JournalName) -> Result<Self, Failure> {
        let place = match &source.archive {
            Some(_) if source.cluster.is_some() => {
                return Err(Failure::failed(
                    "in an archive, --cluster names one shard: leave it out, or name that shard with --journal instead of --dataset",
                ));
            }
            Some(url) => Place::Archive(archive::at(env, url)?),
            None => Place::Nodes(dataset_client(env, source.clone())),
        };
        Ok(Shards {
            env: env.clone(),
            name: name.clone(),
            place,
        })
    }

    /// Returns the cluster id and name of each shard. An archive also has removed shards, and those of earlier datasets of this name.
    pub(super) async fn list(&self) -> Result<Vec<(ClusterId, JournalName)>, Failure> {
        let name = self.name.as_str();
        match &self.place {
            Place::Nodes(nodes) => {
                let dataset = Dataset::new(&self.env, nodes, name).with_patience(REQUEST_TIMEOUT);
                let shards = dataset.map().await?.shards.into_iter();
                Ok(shards.map(|shard| (shard.cluster, shard.journal)).collect())
            }
            Place::Archive(archive) => Ok(archive.shards_of(name).await?),
        }
    }

    /// Returns a client of a listed shard, or `None` if its archive is still empty.
    pub(super) async fn open(
        &self,
        cluster: ClusterId,
        journal: JournalName,
    ) -> Result<Option<Client>, Failure> {
        let archive = match &self.place {
            Place::Nodes(nodes) => {
                let client = nodes.of_journal(&journal);
                return crate::age::note(&self.env, &client).await.map(|()| Some(client));
            }
            Place::Archive(archive) => archive,
        };
        match archive::client_in(
            &self.env,
            archive,
            Some(cluster),
            journal,
            redoubt_archive::Focus::Any,
        )
        .await
        {
            Ok(client) => Ok(Some(client)),
            Err(ArchiveError::Nothing(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

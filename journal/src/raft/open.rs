//! Opens the directory in which a node keeps its copy of a journal. This step of the copy's startup blocks on the disk.

use super::config::{MetadataStore, NodeConfig, NodeError};
use super::transport::connections::Peers;
use crate::base::BaseStore;
use crate::space::budget::DiskNeeds;
use crate::storage::{MapMetadata, Metadata, Recovered, Storage, metadata_at};
use redoubt_env::Env;
use redoubt_types::JournalName;
use std::sync::Arc;

/// The identity of a named journal (any journal except `default`), and the resources that all named journals on this node share.
#[derive(Clone)]
pub(crate) struct NamedJournal {
    pub(crate) name: JournalName,
    pub(crate) number: u64,
    pub(crate) metadata: Arc<dyn Metadata>,
    pub(crate) peers: Peers,
}

/// The configuration of a node's copy of one journal.
#[derive(Clone)]
pub(crate) struct CopyConfig {
    pub(crate) env: Env,
    pub(crate) config: NodeConfig,
    /// `None` for the journal `default`.
    pub(crate) named: Option<NamedJournal>,
    pub(crate) disk_needs: DiskNeeds,
    /// Whether a compaction is also due when the stream costs more to replay than the base costs to load.
    pub(crate) compacts_by_cost: bool,
}

/// A copy's directory, locked and recovered.
pub(crate) struct OpenDirectory {
    pub(crate) storage: Storage,
    pub(crate) recovered: Recovered,
    pub(crate) bases: BaseStore,
}

impl CopyConfig {
    pub(crate) fn for_default_journal(env: Env, config: NodeConfig) -> Self {
        CopyConfig {
            env,
            config,
            named: None,
            disk_needs: DiskNeeds::default(),
            compacts_by_cost: false,
        }
    }

    pub(crate) fn metadata(&self) -> Arc<dyn Metadata> {
        match (&self.named, self.config.metadata) {
            (Some(named), _) => named.metadata.clone(),
            (None, MetadataStore::Memory) => Arc::new(MapMetadata::default()),
            (None, MetadataStore::Sled) => metadata_at(&self.config.dir.join("metadata")),
        }
    }

    /// Opens the directory, and formats it if it is empty. Blocks.
    pub(crate) fn open_directory(&self) -> Result<OpenDirectory, NodeError> {
        let CopyConfig { env, config, .. } = self;
        let opened = Storage::open(env, &config.dir, &config.name, config.storage, self.metadata());
        let (storage, recovered) = opened.inspect_err(|e| {
            if e.is_out_of_space()
                && let Err(e) = BaseStore::clear(env, &config.dir)
            {
                tracing::warn!("can't remove partly received bases: {e}");
            }
        })?;
        if recovered.truncated_bytes > 0 {
            tracing::warn!(
                bytes = recovered.truncated_bytes,
                "removed an incomplete write that a crash left at the end of the log"
            );
        }
        let bases = BaseStore::open(env, &config.dir).map_err(NodeError::Bases)?;
        Ok(OpenDirectory {
            storage,
            recovered,
            bases,
        })
    }
}

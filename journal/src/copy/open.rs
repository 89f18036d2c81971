//! Opens the directory in which a node keeps its copy of a journal. This step of the copy's startup blocks on the disk.

use crate::base::BaseStore;
use crate::config::{CopyConfig, NodeError};
use crate::storage::{Recovered, Storage};

/// A copy's directory, locked and recovered.
pub(crate) struct OpenDirectory {
    pub(crate) storage: Storage,
    pub(crate) recovered: Recovered,
    pub(crate) bases: BaseStore,
}

impl CopyConfig {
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

//! Keeps a node out of service once a leader has found that its disk was reverted.
//!
//! Such a node has lost acknowledged entries, and perhaps a vote. Its next vote could elect a leader that lacks a committed entry. The disk
//! holds all its journals, so all its copies close. An empty file in the data directory keeps them closed after a restart.

use super::Host;
use crate::config::REVERTED_MARK;
use crate::workers;
use redoubt_env::Env;
use redoubt_env::files::Mode;
use std::io;
use std::path::Path;

pub(super) const REASON: &str = "this node's disk was reverted to an earlier state, so the node has lost entries that it had acknowledged";

/// Whether the data directory has the mark. Blocks.
pub(super) fn has_mark(env: &Env, dir: &Path) -> bool {
    env.files()
        .list(dir)
        .is_ok_and(|names| names.iter().any(|name| name == REVERTED_MARK))
}

impl Host {
    /// Closes all copies for good.
    ///
    /// # Errors
    /// When the mark can't be stored. The copies then stay closed only until the node restarts.
    pub(crate) async fn mark_reverted(&self) -> io::Result<()> {
        let (files, dir) = (self.env.files().clone(), self.config.dir.clone());
        if self.is_reverted.send_replace(true) {
            return Ok(());
        }
        let store = move || {
            files
                .open(&dir.join(REVERTED_MARK), Mode::CreateNew)?
                .sync_data()?;
            files.sync_dir(&dir)
        };
        workers::run(&self.env, store).await?
    }
}

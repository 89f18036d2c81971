//! Tries whether the store accepts writes, and whether it refuses to create an object twice.

use super::{ArchiveError, JournalArchive, store_error};
use redoubt_env::planted;

/// A store counts as one without conditional writes only if this many of them in a row were ignored or refused.
const TRIALS: usize = 3;

impl JournalArchive {
    /// Whether the store honours a put that only creates. Finds out by trying to create an object that already exists.
    ///
    /// # Errors
    /// When the store fails. A failure says nothing about conditional writes, and a wrong answer would make a writer overwrite objects.
    pub(crate) async fn can_put_once(&self) -> Result<bool, ArchiveError> {
        for _ in 0..TRIALS {
            match self.put_probe().await {
                Ok(false) => return Ok(true),
                Ok(true) => {}
                Err(_) if planted::on("outage_means_no_conditional_writes") => {
                    return self.try_write().await.map(|()| false);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }

    /// Tries whether the store accepts a write. A store checks the right to write before it finds that the object exists.
    pub(crate) async fn try_write(&self) -> Result<(), ArchiveError> {
        self.put_probe().await.map(drop)
    }

    /// Writes the object for trials. Returns `false` if the store has kept the existing one.
    async fn put_probe(&self) -> Result<bool, ArchiveError> {
        let path = self.directory.clone().join("once");
        let text = "Redoubt tests with this object whether the store refuses to create an object twice.\n";
        let written = self.store.put_trial(&path, text).await;
        written.map_err(store_error(format!("write {path}")))
    }
}

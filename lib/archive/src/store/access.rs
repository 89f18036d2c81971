//! Tries a store's credentials before any cluster uses them.

use super::{Archive, ArchiveError, list_error, store_error};
use object_store::ObjectStoreExt;

impl Archive {
    /// Checks that this place can be listed and written. It writes one small object outside every cluster's archive, and removes it.
    ///
    /// # Errors
    /// When the store fails or refuses.
    pub async fn check_access(&self) -> Result<(), ArchiveError> {
        let listed = self.store.list_with_delimiter(Some(&self.root)).await;
        listed.map_err(list_error(&self.url))?;
        let path = self.root.clone().join("access-test");
        let written = self.store.put_trial(&path, "test").await;
        written.map_err(store_error(format!("write {path}")))?;
        // Another host may have removed the object already. Archiving also works without the right to delete.
        drop(self.store.delete(&path).await);
        Ok(())
    }
}

//! Tries a store's credentials before any cluster uses them.

use super::{Archive, ArchiveError, list_error, store_error};
use crate::fault::StoreFault;
use object_store::{Error, ObjectStoreExt, PutMode, PutPayload};

impl Archive {
    /// Checks that this place can be listed and written. It writes one small object outside every cluster's archive, and removes it.
    ///
    /// # Errors
    /// When the store fails or refuses.
    pub async fn check_access(&self) -> Result<(), ArchiveError> {
        let listed = self.store.list_with_delimiter(Some(&self.root)).await;
        listed.map_err(list_error(&self.url))?;
        let path = self.root.clone().join("access-test");
        let put = |mode| self.store.put(&path, PutPayload::from_static(b"test"), mode);
        // A bucket that keeps its objects still has that of an earlier check, and Google denies its overwrite.
        let written = match put(PutMode::Create).await {
            Err(error)
                if matches!(
                    StoreFault::of(&error),
                    StoreFault::Unsupported | StoreFault::Denied
                ) =>
            {
                put(PutMode::Overwrite).await
            }
            written => written,
        };
        match written {
            Ok(()) | Err(Error::AlreadyExists { .. }) => {}
            Err(error) => return Err(store_error(format!("write {path}"))(error)),
        }
        // Another host may have removed the object already. Archiving also works without the right to delete.
        drop(self.store.delete(&path).await);
        Ok(())
    }
}

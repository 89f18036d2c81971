//! Reads and writes the object with a journal's users and parameters. Its name is its revision, so a slow writer replaces no newer object.

use super::{ArchiveError, JournalArchive, PutPolicy, format_error};
use object_store::path::Path;
use redoubt_proto::settings::{from_file, to_file};
use redoubt_types::Settings;
use std::collections::BTreeSet;

impl JournalArchive {
    fn settings_path(&self, revision: u64) -> Path {
        self.settings.clone().join(format!("{revision:020}"))
    }

    async fn settings_revisions(&self) -> Result<BTreeSet<u64>, ArchiveError> {
        let names = self.names(&self.settings, None).await?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Reads the newest users and parameters.
    ///
    /// # Errors
    /// When the store fails, or their object is damaged.
    pub async fn settings(&self) -> Result<Settings, ArchiveError> {
        let mut missing = None;
        while let Some(revision) = self.settings_revisions().await?.pop_last() {
            let path = self.settings_path(revision);
            match self.read_object(&path).await {
                // A writer has stored a newer revision since the listing.
                Err(e) if e.is_not_found() && missing != Some(revision) => missing = Some(revision),
                object => return from_file(&object?).map_err(|e| format_error(&path, e.into())),
            }
        }
        Ok(Settings::default())
    }

    /// Writes a revision, and removes older revisions. The last of those stays, because a running listing may have missed the new object.
    pub(crate) async fn put_settings(&self, settings: &Settings) -> Result<(), ArchiveError> {
        let revisions = self.settings_revisions().await?;
        if revisions.last() >= Some(&settings.revision) {
            return Ok(());
        }
        // All writers have the same users and parameters for a revision.
        let (path, object) = (self.settings_path(settings.revision), [to_file(settings).into()]);
        self.put(&path, &object, PutPolicy::Overwrite).await?;
        for older in revisions.into_iter().rev().skip(1) {
            // An archive that keeps everything may forbid removals.
            if self.remove(self.settings_path(older)).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

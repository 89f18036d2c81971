//! Reads and writes the object with a journal's users and parameters. Its name is its revision, so a slow writer replaces no newer object.

use super::{ArchiveError, JournalArchive, format_error, numbered_path};
use crate::limits::SMALL_OBJECT_BYTES_MAX;
use object_store::path::Path;
use redoubt_proto::settings::{from_file, to_file};
use redoubt_types::{Offset, Settings};
use std::collections::BTreeSet;

impl JournalArchive {
    fn settings_path(&self, revision: u64) -> Path {
        numbered_path(&self.settings, revision)
    }

    async fn settings_revisions(&self) -> Result<BTreeSet<u64>, ArchiveError> {
        Ok(self
            .last_numbered(&self.settings, None)
            .await?
            .into_keys()
            .collect())
    }

    /// Whether the archive has an intact object with `revision` or a later one. Revision 0 has no content, and needs no object. `intact`
    /// remembers the revision and the size of the last object that was read, so that each is read only once.
    pub(crate) async fn has_settings(
        &self,
        revision: u64,
        intact: &mut Option<(u64, u64)>,
    ) -> Result<bool, ArchiveError> {
        let Some(earlier) = revision.checked_sub(1) else {
            return Ok(true);
        };
        let Some(newest) = self.numbered(&self.settings, Some(earlier)).await?.pop_last() else {
            return Ok(false);
        };
        if *intact != Some(newest) {
            match self
                .read_object(&self.settings_path(newest.0), SMALL_OBJECT_BYTES_MAX)
                .await
            {
                Ok(object) => *intact = from_file(&object).is_ok().then_some(newest),
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(*intact == Some(newest))
    }

    /// Like [`JournalArchive::settings`], but also fails if the archive lacks the revision that the stream's object `name` records.
    pub(crate) async fn settings_as_of(&self, name: Offset) -> Result<Settings, ArchiveError> {
        let revision = self.extras(name).await?.settings_revision;
        let settings = self.settings().await?;
        if settings.revision >= revision {
            return Ok(settings);
        }
        let path = self.settings_path(revision);
        let object = self
            .read_object(&path, SMALL_OBJECT_BYTES_MAX)
            .await
            .map_err(|error| match error {
                ArchiveError::Store { source, .. } => ArchiveError::Store {
                    doing: "read the archived users and parameters".to_owned(),
                    source,
                },
                other => other,
            })?;
        from_file(&object).map_err(|e| format_error(&path, e.into()))
    }

    /// Reads the newest users and parameters.
    ///
    /// # Errors
    /// When the store fails, or their object is damaged.
    pub async fn settings(&self) -> Result<Settings, ArchiveError> {
        let mut missing = None;
        while let Some(revision) = self.settings_revisions().await?.pop_last() {
            let path = self.settings_path(revision);
            match self.read_object(&path, SMALL_OBJECT_BYTES_MAX).await {
                // A writer has stored a newer revision since the listing.
                Err(e) if e.is_not_found() && missing != Some(revision) => missing = Some(revision),
                object => return from_file(&object?).map_err(|e| format_error(&path, e.into())),
            }
        }
        Ok(Settings::default())
    }

    /// Writes a revision, and removes older revisions. The last of those stays, because a running listing may have missed the new object.
    pub(crate) async fn put_settings(&self, settings: &Settings) -> Result<(), ArchiveError> {
        let mut revisions = self.settings_revisions().await?;
        if revisions.last() > Some(&settings.revision) {
            return Ok(());
        }
        revisions.remove(&settings.revision);
        // All writers have the same users and parameters for a revision.
        let (path, object) = (self.settings_path(settings.revision), [to_file(settings).into()]);
        self.put_unless_equal(&path, &object).await?;
        for older in revisions.into_iter().rev().skip(1) {
            // An archive that keeps everything may forbid removals.
            if self.remove(self.settings_path(older)).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

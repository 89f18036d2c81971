//! Reads and writes the results of drills and verifications. They lie in the archive, so that they outlast a restart, and reach every replay
//! from any host.

use super::{ArchiveError, JournalArchive, PutPolicy};
use crate::format;
use crate::limits::SMALL_OBJECT_BYTES_MAX;
use object_store::path::Path;
use redoubt_types::ArchiveCheck;

/// The checks whose results an archive stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckKind {
    /// A restore of the newest moment in a scratch server.
    Drill,
    /// A check of all objects.
    Verification,
}

impl JournalArchive {
    fn checks(&self, kind: CheckKind) -> Path {
        self.directory.clone().join(match kind {
            CheckKind::Drill => "drills",
            CheckKind::Verification => "verifications",
        })
    }

    /// Reads the last result of this kind. A damaged result counts as none.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn last_check(&self, kind: CheckKind) -> Result<Option<ArchiveCheck>, ArchiveError> {
        Ok(self.check_after(kind, None).await?.map(|(_, check)| check))
    }

    /// Reads the last result with its number, unless that is the number `known` or an earlier one.
    pub(crate) async fn check_after(
        &self,
        kind: CheckKind,
        known: Option<u64>,
    ) -> Result<Option<(u64, ArchiveCheck)>, ArchiveError> {
        let Some((number, _)) = self.last_numbered(&self.checks(kind), known).await?.pop_last() else {
            return Ok(None);
        };
        match self
            .read_object(
                &super::numbered_path(&self.checks(kind), number),
                SMALL_OBJECT_BYTES_MAX,
            )
            .await
        {
            Ok(object) => Ok(format::open_check(&object).ok().map(|check| (number, check))),
            Err(error) if error.is_damage() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Stores a result. It replaces the earlier ones in the verdict, even if their hosts' clocks were ahead.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn put_check(&self, kind: CheckKind, check: &ArchiveCheck) -> Result<(), ArchiveError> {
        let last = self.last_numbered(&self.checks(kind), None).await?.pop_last();
        let number = check
            .ended
            .ms()
            .max(last.map_or(0, |(number, _)| number.saturating_add(1)));
        let path = super::numbered_path(&self.checks(kind), number);
        self.put(&path, &format::seal_check(check), PutPolicy::Overwrite)
            .await
            .map(drop)
    }
}

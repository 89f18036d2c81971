//! Keeps the names that earlier releases exported. New code must not use them.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

#[deprecated]
pub use crate::JournalArchive as Shelf;

impl crate::Contents {
    #[deprecated = "use `list`"]
    pub async fn look(journal_archive: &crate::JournalArchive) -> Result<Self, crate::ArchiveError> {
        Self::list(journal_archive).await
    }
}

impl crate::Place {
    #[deprecated = "use `at_base`"]
    pub fn of(base: &redoubt_types::Base) -> Self {
        Self::at_base(base)
    }
}

impl crate::Archive {
    #[deprecated = "use `journal_archive`"]
    pub fn of(
        &self,
        cluster: redoubt_types::ClusterId,
        journal: &redoubt_types::JournalName,
    ) -> crate::JournalArchive {
        self.journal_archive(cluster, journal)
    }
}

//! Finds one journal's archive among all the archives that are stored under the same URL.

use super::{Archive, ArchiveError, JournalArchive, list_error};
use crate::span::Span;
use futures_util::StreamExt;
use object_store::path::Path;
use redoubt_shards::split_shard_name;
use redoubt_types::{ClusterId, JournalName};
use std::collections::BTreeSet;

/// The maximum number of list requests that are sent to the store at the same time.
const LISTINGS_MAX: usize = 16;

impl Archive {
    /// Returns the archive of `journal` in `cluster`. Without `cluster`, it looks for the only cluster that has archived this journal.
    ///
    /// # Errors
    /// When the store fails, or the search finds no cluster or several.
    pub async fn find(
        &self,
        cluster: Option<ClusterId>,
        journal: &JournalName,
    ) -> Result<JournalArchive, ArchiveError> {
        let clusters = match cluster {
            Some(cluster) => vec![cluster],
            None => self.clusters_of(journal).await?,
        };
        match clusters[..] {
            [] => Err(ArchiveError::Nothing(self.url.clone())),
            [only_cluster] => Ok(self.journal_archive(only_cluster, journal)),
            _ => {
                let names: Vec<_> = clusters.iter().map(ToString::to_string).collect();
                Err(ArchiveError::Several(names.join(", ")))
            }
        }
    }

    /// Returns the newest header of each archive that is named like a shard of `dataset`. This includes removed shards, so a name may
    /// appear with several cluster ids.
    ///
    /// # Errors
    /// When the store fails, or a header is damaged.
    pub async fn find_shards(&self, dataset: &str) -> Result<Vec<Span>, ArchiveError> {
        let mut found = Vec::new();
        for (cluster, name) in self.journals().await? {
            if let Ok(journal) = JournalName::parse(&name)
                && split_shard_name(&journal).is_some_and(|(of, _)| of == dataset)
            {
                let archive = self.journal_archive(cluster, &journal);
                if let Some(newest) = archive.spans(None).await?.last() {
                    found.push(archive.span(*newest).await?);
                }
            }
        }
        let shard_number = |span: &Span| split_shard_name(&span.journal).map(|(_, number)| number);
        found.sort_by_key(|span| (shard_number(span), span.captured));
        Ok(found)
    }

    /// Returns the cluster id and name of every archived journal.
    async fn journals(&self) -> Result<Vec<(ClusterId, String)>, ArchiveError> {
        let listings = self.clusters().await?.into_iter().map(|cluster| async move {
            let directory = self.root.clone().join(cluster.to_string());
            (cluster, self.store.list_with_delimiter(Some(&directory)).await)
        });
        let mut listings = futures_util::stream::iter(listings).buffered(LISTINGS_MAX);
        let mut journals = Vec::new();
        while let Some((cluster, listed)) = listings.next().await {
            let listed = listed.map_err(list_error(&self.url))?;
            let names = listed.common_prefixes.iter().filter_map(Path::filename);
            journals.extend(names.map(|name| (cluster, name.to_owned())));
        }
        Ok(journals)
    }

    /// Returns the clusters that have archived a journal of this name. Every named journal has its own cluster id.
    async fn clusters_of(&self, journal: &JournalName) -> Result<Vec<ClusterId>, ArchiveError> {
        let (mut found, mut others) = (Vec::new(), BTreeSet::new());
        for (cluster, name) in self.journals().await? {
            if name == journal.as_str() {
                found.push(cluster);
            } else {
                others.insert(name);
            }
        }
        if found.is_empty() && !others.is_empty() {
            let (url, others) = (&self.url, Vec::from_iter(others).join(", "));
            return Err(ArchiveError::Nothing(format!(
                "{url} for journal {journal}; choose one with --journal: {others}"
            )));
        }
        Ok(found)
    }

    async fn clusters(&self) -> Result<Vec<ClusterId>, ArchiveError> {
        let listed = self.store.list_with_delimiter(Some(&self.root)).await;
        let listed = listed.map_err(list_error(&self.url))?;
        let named = |path: &Path| path.filename().and_then(|name| name.parse().ok());
        Ok(listed.common_prefixes.iter().filter_map(named).collect())
    }
}

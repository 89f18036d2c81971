//! Finds and describes the journals' archives that are stored under the same URL.

use super::{Archive, ArchiveError, JournalArchive, list_error};
use crate::limits::REQUESTS_AT_ONCE;
use crate::span::Span;
use futures_util::StreamExt;
use object_store::path::Path;
use redoubt_shards::split_shard_name;
use redoubt_types::{ClusterId, JournalName, WallTime};
use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

/// The last second of the year 9999. `humantime` can't format a later time.
const FORMATTED_MS_MAX: u64 = 253_402_300_799_000;

/// The two ends of one journal's archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overview {
    /// The first archived moment.
    pub since: WallTime,
    /// The header of the newest object.
    pub last: Span,
}

/// One line with the cluster's id, the journal, the dates and the last transaction.
impl fmt::Display for Overview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [since, until] = [self.since, self.last.captured].map(|at| {
            humantime::format_rfc3339_millis(
                UNIX_EPOCH + Duration::from_millis(at.ms().min(FORMATTED_MS_MAX)),
            )
        });
        let (cluster, journal, txid) = (self.last.cluster, &self.last.journal, self.last.end.groups);
        write!(
            f,
            "{cluster}  {journal}  from {since} to {until}, last transaction {txid}"
        )
    }
}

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
        if let [only_cluster] = clusters[..] {
            return Ok(self.journal_archive(only_cluster, journal));
        }
        let mut choices = Vec::new();
        for cluster in clusters {
            let archive = self.journal_archive(cluster, journal);
            match archive.overview().await {
                // A new cluster's replay has only tried whether it can write.
                Ok(None) => {}
                Ok(Some(found)) => choices.push((found.last.captured, cluster, found.to_string())),
                Err(e) if e.is_damage() => {
                    choices.push((WallTime::default(), cluster, format!("{cluster}  {e}")))
                }
                Err(e) => return Err(e),
            }
        }
        choices.sort();
        match &choices[..] {
            [] => Err(ArchiveError::Nothing(format!(
                "{}: compare it with the replay's setting `archive`, or wait for the replay's first upload",
                self.url
            ))),
            [(_, only_cluster, _)] => Ok(self.journal_archive(*only_cluster, journal)),
            _ => {
                let lines = choices.iter().map(|(_, _, text)| format!("\n  {text}"));
                Err(ArchiveError::Several(lines.collect()))
            }
        }
    }

    /// Describes every journal of every cluster that has archived a write here. The list is ordered by the journals' names. Of two
    /// journals with the same name, the one that ends earlier comes first.
    ///
    /// # Errors
    /// When the store fails, or a header is damaged.
    pub async fn overview(&self) -> Result<Vec<Overview>, ArchiveError> {
        self.overview_of(self.journals().await?).await
    }

    /// Works like [`Archive::overview`], for some of [`Archive::journals`]. It looks for the ends of each stream, and reads the beginnings of two
    /// objects.
    ///
    /// # Errors
    /// When the store fails, or a header is damaged.
    pub async fn overview_of(
        &self,
        journals: Vec<(ClusterId, JournalName)>,
    ) -> Result<Vec<Overview>, ArchiveError> {
        let reads = journals.into_iter().map(|(cluster, journal)| async move {
            let archive = self.journal_archive(cluster, &journal);
            archive.overview().await
        });
        let mut reads = futures_util::stream::iter(reads).buffered(REQUESTS_AT_ONCE);
        let mut found = Vec::new();
        while let Some(read) = reads.next().await {
            found.extend(read?);
        }
        found.sort_by_key(|found: &Overview| {
            let journal = &found.last.journal;
            let (name, number) = split_shard_name(journal).unwrap_or((journal.as_str(), 0));
            (name.to_owned(), number, found.last.captured)
        });
        Ok(found)
    }

    /// Returns those of [`Archive::journals`] that are named like a shard of `dataset`, in the order of their numbers.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn shards_of(&self, dataset: &str) -> Result<Vec<(ClusterId, JournalName)>, ArchiveError> {
        let mut journals = self.journals().await?;
        journals.retain(|(_, journal)| split_shard_name(journal).is_some_and(|(of, _)| of == dataset));
        journals.sort_by_key(|(_, journal)| split_shard_name(journal).map(|(_, number)| number));
        Ok(journals)
    }

    /// Returns the cluster id and name of every journal that has a folder here. It lists no stream, so some of them may be empty.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn journals(&self) -> Result<Vec<(ClusterId, JournalName)>, ArchiveError> {
        let listings = self.clusters().await?.into_iter().map(|cluster| async move {
            let directory = self.root.clone().join(cluster.to_string());
            (cluster, self.store.list_with_delimiter(Some(&directory)).await)
        });
        let mut listings = futures_util::stream::iter(listings).buffered(REQUESTS_AT_ONCE);
        let mut journals = Vec::new();
        while let Some((cluster, listed)) = listings.next().await {
            let listed = listed.map_err(list_error(&self.url))?;
            let names = listed.common_prefixes.iter().filter_map(Path::filename);
            journals.extend(names.filter_map(|name| Some((cluster, JournalName::parse(name).ok()?))));
        }
        Ok(journals)
    }

    /// Returns the clusters that have archived a journal of this name. Every named journal has its own cluster id.
    async fn clusters_of(&self, journal: &JournalName) -> Result<Vec<ClusterId>, ArchiveError> {
        let (mut found, mut others) = (Vec::new(), BTreeSet::new());
        for (cluster, name) in self.journals().await? {
            if name == *journal {
                found.push(cluster);
            } else {
                others.insert(name.to_string());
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

impl JournalArchive {
    /// Returns `None` if the archive has no stream yet.
    async fn overview(&self) -> Result<Option<Overview>, ArchiveError> {
        let [oldest, newest] = self.stream_ends().await?;
        let (Some((first, _)), Some(last)) = (self.first_span(&oldest).await?, newest.last()) else {
            return Ok(None);
        };
        Ok(Some(Overview {
            since: self.first_capture(first).await?,
            last: self.span(*last).await?,
        }))
    }
}

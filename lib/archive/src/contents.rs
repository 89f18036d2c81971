//! Lists the contents of an archive and keeps the list up to date.

use crate::limits::LIST_EVERY;
use crate::span::{Place, Span};
use crate::store::{ArchiveError, JournalArchive};
use redoubt_env::{Env, Task};
use redoubt_types::{Base, Offset, Settings, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;

/// The objects and bases of an archive at the time of the last listing.
#[derive(Clone, Debug)]
pub struct Contents {
    /// The names of the objects that hold the stream. An object's name is the offset at which the archive ended before that object was
    /// added.
    pub(crate) spans: BTreeSet<Offset>,
    /// The start of the oldest object.
    pub beginning: Place,
    /// The header of the newest object.
    pub last: Span,
    /// The bases (snapshots) that can be combined with the archived stream, oldest first. Their offsets lie within that stream, and not in
    /// a gap.
    pub bases: Vec<Base>,
}

impl Contents {
    /// Lists the whole archive.
    ///
    /// # Errors
    /// When the archive is empty or can't be read.
    pub async fn list(archive: &JournalArchive) -> Result<Self, ArchiveError> {
        let mut spans = archive.spans(None).await?;
        let (Some((first, oldest)), Some(last)) = (archive.first_span(&spans).await?, spans.last()) else {
            return Err(archive.empty_error());
        };
        let (beginning, last) = (oldest.start, archive.span(*last).await?);
        let spans = spans.split_off(&first);
        let bases = bases(archive, &beginning, &last, &[]).await?;
        Ok(Contents {
            spans,
            beginning,
            last,
            bases,
        })
    }

    /// Reads the time of the first archived write.
    ///
    /// # Errors
    /// When the oldest object can't be read.
    pub async fn since(&self, archive: &JournalArchive) -> Result<WallTime, ArchiveError> {
        let first = self.spans.first().copied().unwrap_or_default();
        archive.first_capture(first).await
    }

    /// Reads the newest users and parameters.
    ///
    /// # Errors
    /// When the store fails, or their object is damaged or lost.
    pub async fn settings(&self, archive: &JournalArchive) -> Result<Settings, ArchiveError> {
        archive
            .settings_as_of(self.spans.last().copied().unwrap_or_default())
            .await
    }

    /// Returns the offset of the newest base, if the archived stream ends before it. No restore can use such a base.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn base_after_end(&self, archive: &JournalArchive) -> Result<Option<Offset>, ArchiveError> {
        let newest = archive
            .base_objects(self.last.end.at)
            .await?
            .manifests
            .last()
            .map(|name| name.at);
        // The stream may have grown since it was listed, and a base may have followed it.
        let later = archive.spans(self.spans.last().copied()).await?;
        Ok(newest.filter(|at| *at > self.last.end.at && later.is_empty()))
    }

    /// Lists the archive now, and returns a task that keeps the list up to date. Dropping the task stops the updates.
    pub(crate) async fn follow(
        env: &Env,
        archive: &JournalArchive,
    ) -> Result<(watch::Receiver<Arc<Contents>>, Task<()>), ArchiveError> {
        let first = Contents::list(archive).await?;
        let (sender, contents) = watch::channel(Arc::new(first));
        let (inner, archive) = (env.clone(), archive.clone());
        let refresh_task = env.spawn(async move {
            loop {
                inner.sleep(LIST_EVERY).await;
                let current = sender.borrow().clone();
                match current.with_new_objects(&archive).await {
                    Ok(None) => {}
                    Ok(Some(newer)) => drop(sender.send_replace(Arc::new(newer))),
                    // The previous list is still valid for the objects that it names.
                    Err(e) => tracing::warn!("can't list the archive's new objects: {e}"),
                }
            }
        });
        Ok((contents, refresh_task))
    }

    /// Returns the contents with the objects archived since the last listing, or `None` if there are no new objects.
    async fn with_new_objects(&self, archive: &JournalArchive) -> Result<Option<Self>, ArchiveError> {
        let newer = archive.spans(self.spans.last().copied()).await?;
        let Some(last) = newer.last() else {
            return Ok(None);
        };
        let last = archive.span(*last).await?;
        let bases = bases(archive, &self.beginning, &last, &self.bases).await?;
        Ok(Some(Contents {
            spans: self.spans.union(&newer).copied().collect(),
            beginning: self.beginning,
            last,
            bases,
        }))
    }

    /// Returns the name of the object that should hold the byte after `at`, if any.
    pub(crate) fn span_containing(&self, at: Offset) -> Option<Offset> {
        self.spans.range(..=at).next_back().copied()
    }
}

/// Returns the bases whose offsets lie within the archived stream, and not in a gap. `cached` holds the bases whose manifests were read
/// earlier. This function does not read those manifests again.
async fn bases(
    archive: &JournalArchive,
    beginning: &Place,
    last: &Span,
    cached: &[Base],
) -> Result<Vec<Base>, ArchiveError> {
    let listed = archive.base_objects(beginning.at).await?;
    let names = Vec::from_iter(listed.complete().filter(|name| last.reaches(name.at)));
    let mut bases = BTreeMap::from_iter(cached.iter().map(|base| (base.name, base.clone())));
    bases.retain(|name, _| names.binary_search(name).is_ok());
    archive.read_bases(names, &listed, &mut bases).await?;
    Ok(bases.into_values().collect())
}

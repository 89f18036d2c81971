//! Lists the contents of an archive and keeps the list up to date.

mod bases;

pub use bases::Focus;

use crate::limits::{LIST_EVERY, PAGE_OBJECTS};
use crate::span::{Place, Span};
use crate::store::{ArchiveError, JournalArchive};
use redoubt_env::{Env, Task};
use redoubt_types::{Base, Offset, Settings, WallTime};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// The objects and bases of an archive at the time of the last listing.
#[derive(Clone, Debug)]
pub struct Contents {
    /// The names of the stream's last objects. An object's name is the offset at which the archive ended before that object was added.
    pub(crate) spans: BTreeSet<Offset>,
    /// The name of the oldest readable object.
    oldest: Offset,
    /// The moments for which `bases` were chosen. `None` means that all bases are listed.
    pub(crate) focus: Option<Focus>,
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
        Contents::read(archive, None).await
    }

    /// Like [`Contents::list`], but leaves out the bases that a restore of `focus` does not need. That saves most requests.
    ///
    /// # Errors
    /// When the archive is empty or can't be read.
    pub async fn list_for(archive: &JournalArchive, focus: Focus) -> Result<Self, ArchiveError> {
        Contents::read(archive, Some(focus)).await
    }

    async fn read(archive: &JournalArchive, focus: Option<Focus>) -> Result<Self, ArchiveError> {
        let [first, mut spans] = archive.stream_ends().await?;
        let (Some((oldest, header)), Some(last)) = (archive.first_span(&first).await?, spans.last()) else {
            return Err(archive.empty_error());
        };
        let (beginning, last) = (header.start, archive.span(*last).await?);
        let bases = bases::list(archive, (beginning.at, &last), focus, &[]).await?;
        Ok(Contents {
            spans: spans.split_off(&oldest),
            oldest,
            focus,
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
        archive.first_capture(self.oldest).await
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
        focus: Focus,
    ) -> Result<(watch::Receiver<Arc<Contents>>, Task<()>), ArchiveError> {
        let first = Contents::list_for(archive, focus).await?;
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
        let bases = bases::list(archive, (self.beginning.at, &last), self.focus, &self.bases).await?;
        Ok(Some(Contents {
            spans: self
                .spans
                .iter()
                .rev()
                .take(PAGE_OBJECTS)
                .chain(&newer)
                .copied()
                .collect(),
            last,
            bases,
            ..*self
        }))
    }

    /// Returns the oldest offset that the listed bases can restore.
    pub(crate) fn restorable_from(&self) -> Offset {
        let first = self.bases.first().filter(|_| self.focus == Some(Focus::Newest));
        first.map_or(self.beginning.at, Base::at)
    }
}

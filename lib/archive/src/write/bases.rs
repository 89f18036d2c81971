//! Copies bases into an archive, and removes expired objects from it. A *base* is an RDB file with the whole dataset at one offset.

use super::WriterProgress;
use super::job::Job;
use super::next_base::ArchivedBases;
use super::trouble::Trouble;
use crate::limits::{BASE_CHUNK_DEADLINE, BASES_EVERY, BASES_PAUSE_MIN};
use crate::span::Span;
use crate::store::ArchiveError;
use futures_util::stream;
use redoubt_client::ClientError;
use redoubt_types::{Base, Offset};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use tokio::sync::watch;

/// Why copying bases or removing objects failed.
#[derive(Debug, thiserror::Error)]
enum BaseArchiverError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("can't read the journal's bases: {0}")]
    Journal(#[from] ClientError),
}

/// The state of the task that maintains the archive's bases.
struct BaseArchiver {
    job: Job,
    archived: ArchivedBases,
    /// The start of the archived stream at the first listing. `None` before that listing.
    beginning: Option<Offset>,
    /// The objects before this offset have been removed.
    removed_to: Offset,
}

/// Archives the bases that [`ArchivedBases::next_to_copy`] chooses. Also removes the objects that are not needed for a restore within the
/// retention period `keep`. Runs for ever.
pub(super) async fn archive_bases(job: Job, mut state: watch::Receiver<WriterProgress>) {
    let mut trouble = Trouble::new(&job);
    let mut archiver = BaseArchiver {
        job: job.clone(),
        archived: ArchivedBases {
            bases: BTreeMap::new(),
            keep: job.config.keep,
        },
        beginning: None,
        removed_to: Offset::ZERO,
    };
    loop {
        let last = state.borrow_and_update().last.clone();
        if let Some(last) = last {
            match archiver.update(&last).await {
                Ok(was_due) => {
                    trouble.succeeded();
                    if was_due {
                        continue;
                    }
                }
                Err(BaseArchiverError::Archive(error)) => trouble.store_failed(error),
                Err(error) => trouble.journal_failed(error.to_string()).await,
            }
            job.env.sleep(BASES_PAUSE_MIN).await;
        }
        // Check again even if no object was written, because the journal may have a new base.
        let _changed = job.env.timeout(BASES_EVERY, state.changed()).await;
    }
}

impl BaseArchiver {
    /// Copies at most one base, because the nodes may remove the others meanwhile. Returns whether a base was due.
    async fn update(&mut self, last: &Span) -> Result<bool, BaseArchiverError> {
        let beginning = self.beginning().await?;
        let (held, _) = self.job.client.bases().await?;
        let now = self.job.env.wall();
        let mut due = self.archived.next_to_copy(&held, beginning, last, now);
        if due.is_some() {
            // Another writer may have copied a base.
            self.list_archived().await?;
            due = self.archived.next_to_copy(&held, beginning, last, now);
        }
        if let Some(base) = due {
            match self.copy(base).await {
                Ok(()) => drop(self.archived.bases.insert(base.name, base.clone())),
                Err(error @ BaseArchiverError::Archive(_)) => return Err(error),
                Err(error) => {
                    if self.job.client.bases().await?.0.contains(base) {
                        return Err(error);
                    }
                    tracing::debug!(base = %base.name, "the nodes removed a base during its copy");
                }
            }
        }
        let from = self.archived.needed_from(now);
        if from > self.removed_to {
            self.remove_before(from).await?;
            self.removed_to = from;
        }
        Ok(due.is_some())
    }

    /// Returns the start of the archived stream. The first call also lists the archive's bases.
    async fn beginning(&mut self) -> Result<Offset, BaseArchiverError> {
        if let Some(beginning) = self.beginning {
            return Ok(beginning);
        }
        self.list_archived().await?;
        let beginning = match self.job.archive.spans(None).await?.first() {
            Some(first) => self.job.archive.span(*first).await?.start.at,
            None => Offset::ZERO,
        };
        self.beginning = Some(beginning);
        Ok(beginning)
    }

    async fn list_archived(&mut self) -> Result<(), BaseArchiverError> {
        let (complete, _) = self.job.archive.base_names().await?;
        let bases = &mut self.archived.bases;
        bases.retain(|name, _| complete.contains(name));
        for name in complete {
            if let Entry::Vacant(entry) = bases.entry(name) {
                entry.insert(self.job.archive.base(&name).await?);
            }
        }
        Ok(())
    }

    async fn copy(&self, base: &Base) -> Result<(), BaseArchiverError> {
        let reader = self.job.client.read_base(base, 0, BASE_CHUNK_DEADLINE);
        let rdb = stream::try_unfold(reader, |mut reader| async {
            let chunk = reader.next().await?;
            Ok::<_, BaseArchiverError>(chunk.map(|chunk| (chunk, reader)))
        });
        self.job.archive.put_base(base, rdb).await?;
        tracing::info!(base = %base.name, bytes = base.bytes, "archived a base");
        Ok(())
    }

    async fn remove_before(&self, from: Offset) -> Result<(), BaseArchiverError> {
        let (complete, without_manifest) = self.job.archive.base_names().await?;
        let names = complete.iter().chain(&without_manifest);
        for name in names.filter(|name| name.at < from) {
            self.job.archive.remove_base(name).await?;
        }
        // Each object is named after its start offset, so an object ends where the next object begins. Remove the oldest object first, so
        // that a crash leaves a contiguous stream.
        let spans: Vec<_> = self.job.archive.spans(None).await?.into_iter().collect();
        let removed = spans.iter().skip(1).take_while(|end| **end <= from).count();
        for name in &spans[..removed] {
            self.job.archive.remove_span(*name).await?;
        }
        // A large span of the stream is stored in several objects, called pieces. Remove only the pieces of the spans that were just
        // removed. The first remaining span still needs its pieces.
        let Some(&first) = spans.get(removed) else {
            return Ok(());
        };
        for (_, pieces) in self.job.archive.pieces(Offset::ZERO).await?.range(..first) {
            for piece in pieces {
                self.job.archive.remove_piece(piece).await?;
            }
        }
        tracing::info!(before = %from, objects = removed, "removed expired objects from the archive");
        Ok(())
    }
}

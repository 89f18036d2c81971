//! Copies bases into an archive, and removes expired objects from it. A *base* is an RDB file with the whole dataset at one offset.

use super::WriterProgress;
use super::job::Job;
use super::trouble::Trouble;
use crate::limits::{BASE_CHUNK_DEADLINE, BASES_EVERY};
use crate::retention::needed_from;
use crate::span::Span;
use crate::store::ArchiveError;
use futures_util::stream;
use redoubt_client::ClientError;
use redoubt_types::{Base, BaseName, Offset};
use std::collections::BTreeMap;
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
    archived: BTreeMap<BaseName, Base>,
    /// Whether the archive's bases have been listed yet.
    listed: bool,
    /// The objects before this offset have been removed.
    removed_to: Offset,
}

/// Archives each base that the journal's nodes hold. Also removes the objects that are not needed for a restore within the retention period
/// `keep`. Runs for ever.
pub(super) async fn archive_bases(job: Job, mut state: watch::Receiver<WriterProgress>) {
    let mut trouble = Trouble::new(&job);
    let mut archiver = BaseArchiver {
        job: job.clone(),
        archived: BTreeMap::new(),
        listed: false,
        removed_to: Offset::ZERO,
    };
    loop {
        let last = state.borrow_and_update().last.clone();
        if let Some(last) = last {
            match archiver.update(&last).await {
                Ok(()) => trouble.succeeded(),
                Err(BaseArchiverError::Archive(error)) => trouble.store_failed(error),
                Err(error) => trouble.journal_failed(error.to_string()).await,
            }
        }
        // Check again even if no object was written, because the journal may have a new base.
        let _changed = job.env.timeout(BASES_EVERY, state.changed()).await;
    }
}

impl BaseArchiver {
    async fn update(&mut self, last: &Span) -> Result<(), BaseArchiverError> {
        let (held, _) = self.job.client.bases().await?;
        // Skip a base that the archived stream has not reached yet, or that lies in a gap. A restore could not use it.
        let missing = |base: &&Base| !self.archived.contains_key(&base.name) && last.reaches(base.at());
        let missing: Vec<_> = held.iter().filter(missing).cloned().collect();
        if !missing.is_empty() || !self.listed {
            self.list_archived().await?;
        }
        let from = self.needed_from();
        for base in missing {
            if base.at() >= from && !self.archived.contains_key(&base.name) {
                self.copy(&base).await?;
                self.archived.insert(base.name, base);
            }
        }
        let from = self.needed_from();
        if from > self.removed_to {
            self.remove_before(from).await?;
            self.removed_to = from;
        }
        Ok(())
    }

    fn needed_from(&self) -> Offset {
        self.job.config.keep.map_or(Offset::ZERO, |keep| {
            needed_from(self.archived.values(), keep, self.job.env.wall())
        })
    }

    async fn list_archived(&mut self) -> Result<(), BaseArchiverError> {
        let (complete, _) = self.job.archive.base_names().await?;
        self.archived.retain(|name, _| complete.contains(name));
        for name in complete {
            if !self.archived.contains_key(&name) {
                self.archived.insert(name, self.job.archive.base(&name).await?);
            }
        }
        self.listed = true;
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

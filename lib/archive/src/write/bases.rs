//! Keeps the archive's newest moment restorable: inspects the store, uploads lost objects again, and copies bases. It also removes expired
//! objects. A *base* is an RDB file with the whole dataset at one offset.

use super::expiry::stored_long_ago;
use super::job::{Job, Shortfall, WriteError};
use super::next_base::ArchivedBases;
use super::refill::refill;
use super::trouble::Trouble;
use crate::inspect::Inspector;
use crate::inspect::chain::Findings;
use crate::limits::{
    BASE_BURST, BASE_CHUNK_DEADLINE, BASE_STALL, BASES_EVERY, BASES_PAUSE_MIN, INSPECT_PAUSES_MAX,
    PAGE_OBJECTS,
};
use crate::span::Span;
use crate::store::ArchiveError;
use futures_util::stream;
use redoubt_client::ClientError;
use redoubt_env::planted;
use redoubt_types::{Base, BootTime, Offset};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

/// The state of the task that maintains the archive's bases.
struct BaseArchiver {
    job: Job,
    inspector: Inspector,
    /// The archive's bases from a few before `oldest_held` on.
    archived: ArchivedBases,
    /// The offset of the nodes' oldest base.
    oldest_held: Offset,
    /// The oldest base that is not proven to be expired.
    next_to_expire: Option<Base>,
    /// The start of the stream that bases are copied for. `None` until the archive's bases have been listed.
    beginning: Option<Offset>,
    /// The objects before this offset have been removed.
    removed_to: Offset,
    /// When this writer first found each of the archive's bases.
    known_since: BTreeMap<Offset, BootTime>,
    /// The time of the next inspection, and the number of gaps at the last one. `None` before the first.
    inspected: Option<(BootTime, usize)>,
    removal: Trouble,
}

/// Archives the bases that [`ArchivedBases::next_to_copy`] chooses. Also removes the objects that are not needed for a restore within the
/// retention period `keep`. Runs for ever.
pub(super) async fn archive_bases(job: Job) {
    let (mut inspection, mut copying) = (Trouble::new(&job), Trouble::new(&job));
    let mut progress = job.progress.subscribe();
    let mut archiver = BaseArchiver {
        job: job.clone(),
        inspector: Inspector::new(job.archive.clone()),
        archived: ArchivedBases {
            bases: BTreeMap::new(),
            keep: job.config.keep,
        },
        beginning: None,
        oldest_held: Offset::new(u64::MAX),
        next_to_expire: None,
        removed_to: Offset::ZERO,
        known_since: BTreeMap::new(),
        inspected: None,
        removal: Trouble::new(&job),
    };
    let mut has_copied = false;
    loop {
        let last = progress.borrow_and_update().last.clone();
        if let Some(last) = last {
            if archiver.is_inspection_due(&last, has_copied) {
                inspection.record(archiver.inspect(&last).await).await;
            }
            has_copied = copying
                .record(archiver.update(&last).await)
                .await
                .unwrap_or(false);
            if has_copied {
                continue;
            }
            job.env.sleep(BASES_PAUSE_MIN.min(job.inspection_pause())).await;
        }
        // Check again even if no object was written, because the journal may have a new base.
        let _changed = job
            .env
            .timeout(BASES_EVERY.min(job.inspection_pause()), progress.changed())
            .await;
    }
}

impl BaseArchiver {
    fn is_inspection_due(&self, last: &Span, has_copied: bool) -> bool {
        let is_due = |(at, gaps)| self.job.env.now() >= at || gaps != last.gaps.len();
        let may_be_mended = has_copied && self.job.condition.borrow().shortfall.is_some();
        (self.inspected.is_none_or(is_due) || may_be_mended) && !planted::on("archive_trusts_its_memory")
    }

    /// Looks at the store, and uploads the lost parts of the stream again. Only a whole archive loses its expired objects.
    async fn inspect(&mut self, last: &Span) -> Result<(), WriteError> {
        self.job.archive.restore_lineage(&last.lineage).await?;
        let mut found = self.inspector.inspect(last.end.at).await?;
        if !found.is_whole() {
            // Another writer may have added a base between two listings, and removed the objects before it.
            found = self.inspector.inspect(last.end.at).await?;
        }
        self.show(&found);
        let pauses = self
            .inspector
            .objects()
            .div_ceil(PAGE_OBJECTS)
            .clamp(1, INSPECT_PAUSES_MAX);
        let next = self
            .job
            .env
            .now()
            .plus(self.job.inspection_pause() * pauses as u32);
        self.inspected = Some((next, last.gaps.len()));
        if self.archived.bases.keys().next_back().map(|name| name.at) > found.base {
            self.list_archived().await?;
        }
        if found.is_whole() {
            self.remove_expired().await;
            return Ok(());
        }
        let refilled = refill(&self.job, &found.holes, found.base).await;
        if !found.holes.is_empty() {
            found = self.inspector.inspect(last.end.at).await?;
            self.show(&found);
        }
        if !found.is_whole() {
            // The first base within the unbroken stream is due at once.
            self.list_archived().await?;
            self.beginning = Some(found.unbroken_from);
        }
        refilled
    }

    fn show(&self, found: &Findings) {
        // An archive that begins late, as after an adoption, gets its first base only after its first object.
        let is_new = self.inspected.is_none() && found.base.is_none() && found.holes.is_empty();
        let shortfall = found.obstacle().map(|obstacle| Shortfall {
            restorable: found.restorable,
            obstacle: (!is_new).then_some(obstacle),
        });
        self.job.condition.send_modify(|condition| {
            (condition.shortfall, condition.base) = (shortfall, found.base);
            condition.inspections += 1;
        });
    }

    /// Copies at most one base, because the nodes may remove the others meanwhile. Returns whether a base was due.
    async fn update(&mut self, last: &Span) -> Result<bool, WriteError> {
        let (held, _) = self.job.client.bases().await?;
        self.oldest_held = held.first().map_or(self.oldest_held, Base::at);
        let beginning = self.beginning().await?;
        let (now, failed_at) = (self.job.env.wall(), self.job.condition.borrow().failed_at());
        // After a failed check, the first later base is due at once. That base makes new writes restorable, whatever the cause was.
        let next = |archived: &ArchivedBases| {
            let from = |beginning| archived.next_to_copy(&held, beginning, last, now);
            from(beginning).or_else(|| from(failed_at?.max(beginning)))
        };
        let mut due = next(&self.archived);
        let was_due = due.is_some();
        if was_due {
            // Another writer may have copied a base.
            self.list_archived().await?;
            due = next(&self.archived);
        }
        if let Some(base) = due {
            match self.copy(base).await {
                Ok(()) => drop(self.archived.bases.insert(base.name, base.clone())),
                Err(error @ WriteError::Archive(_)) => return Err(error),
                Err(error) => {
                    if self.job.client.bases().await?.0.contains(base) {
                        return Err(error);
                    }
                    tracing::debug!(base = %base.name, "the nodes removed a base during its copy");
                }
            }
        }
        Ok(was_due)
    }

    /// Returns the start of the archived stream. The first call also lists the archive's bases.
    async fn beginning(&mut self) -> Result<Offset, WriteError> {
        if let Some(beginning) = self.beginning {
            return Ok(beginning);
        }
        self.list_archived().await?;
        let oldest = self.job.archive.spans_near(Offset::ZERO).await?;
        let first = self.job.archive.first_span(&oldest).await?;
        let beginning = first.map_or(Offset::ZERO, |(_, span)| span.start.at);
        self.beginning = Some(beginning);
        Ok(beginning)
    }

    async fn list_archived(&mut self) -> Result<(), WriteError> {
        let (archive, bases) = (&self.job.archive, &mut self.archived.bases);
        let listed = match bases.keys().next().filter(|first| first.at <= self.oldest_held) {
            Some(first) => archive.base_objects(first.at).await?,
            None => archive.base_objects_near(self.oldest_held).await?,
        };
        let mut names = Vec::from_iter(listed.complete());
        let earlier = names.partition_point(|name| name.at <= self.oldest_held);
        names.drain(..earlier.saturating_sub(BASE_BURST as usize + 1));
        bases.retain(|name, base| names.binary_search(name).is_ok() && listed.has_rdb(base));
        Ok(archive.read_bases(names, &listed, bases).await?)
    }

    async fn copy(&self, base: &Base) -> Result<(), WriteError> {
        let reader = self.job.client.read_base(base, 0, BASE_CHUNK_DEADLINE);
        let rdb = stream::try_unfold(reader, |mut reader| async {
            let chunk = self.unless_removed(base, reader.next()).await?;
            Ok::<_, WriteError>(chunk.map(|chunk| (chunk, reader)))
        });
        self.job.archive.put_base(base, rdb).await?;
        tracing::info!(base = %base.name, bytes = base.bytes, "archived a base");
        Ok(())
    }

    /// Waits for a read of `base`. Gives up if the read stalls and no node holds the base, because a newer base must then be copied.
    async fn unless_removed<T>(
        &self,
        base: &Base,
        read: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        let mut read = pin!(read);
        loop {
            if let Ok(result) = self.job.env.timeout(BASE_STALL, &mut read).await {
                return result;
            }
            if matches!(self.job.client.bases().await, Ok((held, _)) if !held.contains(base)) {
                return Err(ClientError::Unavailable(format!(
                    "no node holds base {}",
                    base.name
                )));
            }
        }
    }

    async fn remove_expired(&mut self) {
        let removed = match self.expired_before().await {
            Ok(from) if from <= self.removed_to => Ok(()),
            Ok(from) => self.remove_before(from).await,
            Err(error) => Err(error),
        };
        match removed {
            Ok(()) => self.removal.succeeded(),
            Err(error) => self.removal.removal_failed(&error),
        }
    }

    /// Returns the offset of the newest base that is proven to be older than the retention. No wall clock is trusted (see [`super::expiry`]).
    async fn expired_before(&mut self) -> Result<Offset, ArchiveError> {
        let Some(keep) = self.job.config.keep else {
            return Ok(Offset::ZERO);
        };
        let (now, wall, archive) = (self.job.env.now(), self.job.env.wall(), &self.job.archive);
        for name in self.archived.bases.keys() {
            self.known_since.entry(name.at).or_insert(now);
        }
        self.known_since.retain(|at, _| *at >= self.removed_to);
        let watched = self
            .known_since
            .iter()
            .rfind(|(_, since)| now.since(**since) >= keep);
        let watched = watched.map_or(Offset::ZERO, |(at, _)| *at).max(self.removed_to);
        if self
            .next_to_expire
            .as_ref()
            .is_none_or(|base| base.at() <= watched)
        {
            self.next_to_expire = archive.base_after(watched).await?;
        }
        // The wall clocks only decide whether a listing is worth its cost. A time in the future shows that one of them is wrong.
        let may_be_old = |base: &&Base| base.captured > wall || wall.since(base.captured) >= keep;
        let Some(oldest) = self.next_to_expire.as_ref().filter(may_be_old) else {
            return Ok(watched);
        };
        if planted::on("archive_trusts_its_clock") && oldest.captured <= wall {
            return Ok(oldest.at());
        }
        let stored = stored_long_ago(
            &self.job.archive.span_times().await?,
            keep,
            self.job.config.age_max,
        );
        let proven = archive.newest_base(stored, |_| true).await?;
        Ok(proven.map_or(watched, |base| watched.max(base.at())))
    }

    async fn remove_before(&mut self, from: Offset) -> Result<(), ArchiveError> {
        let listed = self.job.archive.base_objects(Offset::ZERO).await?;
        if !listed.complete().any(|name| name.at == from) {
            // The base is lost, so the moments after it still need the earlier objects.
            self.archived.bases.retain(|name, _| name.at != from);
            self.known_since.remove(&from);
            return Ok(());
        }
        let names = BTreeSet::from_iter(listed.manifests.iter().chain(listed.rdbs.keys()));
        for name in Vec::from_iter(names.into_iter().filter(|name| name.at < from)) {
            self.job.archive.remove_base(name).await?;
        }
        // Each object is named after its start offset, so an object ends where the next object begins. Remove the oldest object first, so
        // that a crash leaves a contiguous stream.
        let spans = Vec::from_iter(self.job.archive.spans_up_to(from).await?);
        let removed = spans.len().saturating_sub(1);
        for name in &spans[..removed] {
            self.job.archive.remove_span(*name).await?;
        }
        // A large span of the stream is stored in several objects, called pieces. Remove only the pieces of the spans that were just
        // removed. The first remaining span still needs its pieces.
        let first = spans.last().copied().unwrap_or_default();
        for (_, pieces) in self.job.archive.pieces(Offset::ZERO).await?.range(..first) {
            for piece in pieces {
                self.job.archive.remove_piece(piece).await?;
            }
        }
        self.job.archive.remove_older_lineages().await?;
        tracing::info!(before = %from, objects = removed, "removed expired objects from the archive");
        self.removed_to = from;
        Ok(())
    }
}

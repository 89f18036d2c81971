//! Reads and writes the objects with the first steps of a long lineage. Each is named after its number of steps, and can replace any
//! object with a lower number.

use super::{ArchiveError, JournalArchive, format_error, numbered_path};
use crate::format::{self, FormatError};
use crate::limits::LARGE_OBJECT_BYTES_MAX;
use crate::span::Span;
use redoubt_env::blocking::lock;
use redoubt_proto::{known_steps, v1::KnownSteps};
use redoubt_types::{Lineage, Offset};

/// The facts that the clones of an archive share.
#[derive(Debug, Default)]
pub(super) struct Remembered {
    /// The last lineage that was read.
    lineage: Option<Lineage>,
    /// The name and the size of the last object that a writer has found intact.
    intact: Option<(u64, u64)>,
}

fn has(lineage: &Lineage, steps: KnownSteps) -> bool {
    known_steps(lineage, steps.count as usize) == Some(steps)
}

impl JournalArchive {
    /// Reads the header of an object, with its whole lineage.
    pub(crate) async fn span(&self, name: Offset) -> Result<Span, ArchiveError> {
        let (mut span, stored_steps) = self.header(name, format::decode_short_header).await?;
        let Some(steps) = stored_steps else {
            return Ok(span);
        };
        let remembered = lock(&self.remembered).lineage.clone();
        let earlier = match remembered.filter(|it| has(it, steps)) {
            Some(earlier) => earlier,
            None => self.read_steps(steps).await?,
        };
        let why = "its replication ids don't continue the stored ones";
        let whole = earlier.continued_by(steps.count as usize, &span.lineage);
        span.lineage = whole.ok_or_else(|| format_error(&self.span_path(name), FormatError::Damaged(why)))?;
        self.remember(earlier);
        Ok(span)
    }

    /// Lets the headers be read with the first steps of `lineage`, even if the store has lost those steps.
    pub(crate) fn remember(&self, lineage: Lineage) {
        lock(&self.remembered).lineage = Some(lineage);
    }

    /// Checks that the store has the steps which the header of the object `name` lacks.
    pub(crate) async fn check_lineage(&self, name: Offset) -> Result<(), ArchiveError> {
        match self.header(name, format::decode_short_header).await?.1 {
            Some(steps) => self.read_steps(steps).await.map(drop),
            None => Ok(()),
        }
    }

    async fn read_steps(&self, steps: KnownSteps) -> Result<Lineage, ArchiveError> {
        match self.read_lineage(steps.count, steps).await {
            Err(error) if error.is_damage() => {
                let later = self.numbered(&self.lineages, Some(steps.count)).await?;
                self.read_lineage(*later.last_key_value().ok_or(error)?.0, steps)
                    .await
            }
            read => read,
        }
    }

    async fn read_lineage(&self, name: u64, steps: KnownSteps) -> Result<Lineage, ArchiveError> {
        let path = numbered_path(&self.lineages, name);
        let read = format::open_lineage(&self.read_object(&path, LARGE_OBJECT_BYTES_MAX).await?);
        let checked = read.and_then(|lineage| match has(&lineage, steps) {
            true => Ok(lineage),
            false => Err(FormatError::Damaged(
                "it holds the replication ids of another journal",
            )),
        });
        checked.map_err(|error| format_error(&path, error))
    }

    /// Stores the steps that a header with `lineage` leaves out, unless they were seen in the store before.
    pub(crate) async fn put_lineage(&self, lineage: &Lineage) -> Result<(), ArchiveError> {
        let seen = lock(&self.remembered).intact.map_or(0, |(name, _)| name);
        match format::stored_steps(lineage).is_some_and(|steps| steps.count > seen) {
            true => self.restore_lineage(lineage).await,
            false => Ok(()),
        }
    }

    /// Like [`JournalArchive::put_lineage`], but always looks at the store.
    pub(crate) async fn restore_lineage(&self, lineage: &Lineage) -> Result<(), ArchiveError> {
        let Some(steps) = format::stored_steps(lineage) else {
            return Ok(());
        };
        let newest = self
            .numbered(&self.lineages, Some(steps.count - 1))
            .await?
            .pop_last();
        let mut intact = newest.filter(|it| lock(&self.remembered).intact == Some(*it));
        if let (Some((name, _)), None) = (newest, intact) {
            match self.read_lineage(name, steps).await {
                Err(error) if error.is_damage() => {}
                read => intact = read.map(|_| newest)?,
            }
        }
        if intact.is_none() {
            // All writers have the same steps.
            let object = format::seal_lineage(lineage, steps.count as usize);
            let path = numbered_path(&self.lineages, steps.count);
            self.put_unless_equal(&path, &object).await?;
            intact = Some((steps.count, object.iter().map(|part| part.len() as u64).sum()));
        }
        lock(&self.remembered).intact = intact;
        Ok(())
    }

    /// Removes all objects except the last two.
    pub(crate) async fn remove_older_lineages(&self) -> Result<(), ArchiveError> {
        for name in Vec::from_iter(
            self.numbered(&self.lineages, None)
                .await?
                .into_keys()
                .rev()
                .skip(2),
        ) {
            self.remove(numbered_path(&self.lineages, name)).await?;
        }
        Ok(())
    }
}

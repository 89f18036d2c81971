//! Chooses the bases that a reader gets. Each costs a request, and one message must hold them all.
//!
//! A restore can replay the stream from any earlier base, so a left-out base costs only time. But the stream does not lead to the first
//! base after a gap or a repair. Those are always listed.

use crate::span::Span;
use crate::store::{ArchiveError, BaseObjects, JournalArchive};
use redoubt_types::{Base, BaseName, Offset, WallTime};
use std::collections::{BTreeMap, BTreeSet};

/// For any moment, the list has this many of the newest bases, and about as many of the others.
const MANY: usize = 10_000;
/// For one moment, it has this many of the newest bases, of the others, and on each side of that moment.
const FEW: usize = 16;

/// The moments that a reader wants to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Focus {
    /// The reader does not know them yet.
    Any,
    /// The archive's end. The reader can't restore a moment before the newest base.
    Newest,
    /// This offset.
    Offset(Offset),
    /// The transaction with this number.
    Transaction(u64),
    /// This time.
    Time(WallTime),
}

impl Focus {
    fn is_before(self, base: &Base) -> bool {
        match self {
            Focus::Any | Focus::Newest => false,
            Focus::Offset(at) => at < base.at(),
            Focus::Transaction(number) => number < base.groups,
            Focus::Time(time) => time < base.captured,
        }
    }
}

/// Returns bases whose offsets lie within the archived stream, and not in a gap. Without `focus`, it returns all of them. The manifests
/// of the `cached` bases are not read again.
pub(super) async fn list(
    archive: &JournalArchive,
    (beginning, last): (Offset, &Span),
    focus: Option<Focus>,
    cached: &[Base],
) -> Result<Vec<Base>, ArchiveError> {
    let counts = |at| beginning <= at && last.reaches(at);
    let from = match (focus, cached.first()) {
        (Some(Focus::Newest), None) => {
            return Ok(Vec::from_iter(archive.newest_base(last.end.at, counts).await?));
        }
        (Some(Focus::Newest), Some(first)) => first.at(),
        _ => beginning,
    };
    let listed = archive.base_objects(from).await?;
    let names = Vec::from_iter(listed.complete().filter(|name| counts(name.at)));
    let mut read = BTreeMap::from_iter(cached.iter().map(|base| (base.name, base.clone())));
    read.retain(|name, _| names.binary_search(name).is_ok());
    let mut choice = Choice {
        archive,
        listed,
        names,
        read,
    };
    match focus {
        None | Some(Focus::Newest) => choice.add(0..usize::MAX).await?,
        Some(Focus::Any) => choice.add_spread(MANY).await?,
        Some(moment) => choice.add_near(moment).await?,
    }
    choice.add_necessary(last).await?;
    Ok(choice.read.into_values().collect())
}

struct Choice<'a> {
    archive: &'a JournalArchive,
    listed: BaseObjects,
    names: Vec<BaseName>,
    /// The chosen bases.
    read: BTreeMap<BaseName, Base>,
}

impl Choice<'_> {
    /// Adds the usable bases with these ascending indexes.
    async fn add(&mut self, indexes: impl Iterator<Item = usize>) -> Result<(), ArchiveError> {
        let names = Vec::from_iter(indexes.map_while(|index| self.names.get(index).copied()));
        self.archive.read_bases(names, &self.listed, &mut self.read).await
    }

    async fn add_first_usable(&mut self, indexes: impl Iterator<Item = usize>) -> Result<(), ArchiveError> {
        for index in indexes {
            self.add(index..=index).await?;
            if self.read.contains_key(&self.names[index]) {
                break;
            }
        }
        Ok(())
    }

    /// Adds the `count` newest bases, and at most as many others at even distances. Their step is a power of two, so that a longer list
    /// chooses the same bases again.
    async fn add_spread(&mut self, count: usize) -> Result<(), ArchiveError> {
        let older = self.names.len().saturating_sub(count);
        let step = older.div_ceil(count).next_power_of_two();
        self.add((0..older).step_by(step).chain(older..)).await
    }

    async fn add_near(&mut self, moment: Focus) -> Result<(), ArchiveError> {
        self.add_spread(FEW).await?;
        let (mut earlier, mut later) = (0, self.names.len());
        while earlier < later {
            let middle = earlier.midpoint(later);
            self.add(middle..=middle).await?;
            match self
                .read
                .get(&self.names[middle])
                .is_some_and(|base| moment.is_before(base))
            {
                true => later = middle,
                false => earlier = middle + 1,
            }
        }
        self.add(later.saturating_sub(FEW)..later + FEW).await?;
        // After a clock's jump, the time may lie anywhere.
        let is_ordered = self.read.values().is_sorted_by(|a, b| a.captured < b.captured);
        match matches!(moment, Focus::Time(_)) && !is_ordered {
            true => self.add_spread(MANY).await,
            false => Ok(()),
        }
    }

    /// Adds the bases on both sides of the beginning, of each gap's end and of each repair. A base names only the last repair before it.
    async fn add_necessary(&mut self, last: &Span) -> Result<(), ArchiveError> {
        let mut done = BTreeSet::new();
        loop {
            let repairs = self.read.values().filter_map(|base| Some(base.repair()?.at));
            let mut places = BTreeSet::from_iter(last.gaps.iter().map(|gap| gap.to).chain(repairs));
            places.insert(Offset::ZERO);
            places.retain(|at| done.insert(*at));
            if places.is_empty() {
                return Ok(());
            }
            for at in places {
                let first = self.names.partition_point(|name| name.at < at);
                self.add_first_usable(first..self.names.len()).await?;
                self.add_first_usable((0..first).rev()).await?;
            }
        }
    }
}

//! Holds the state that submitters, the writer and the reader share. One lock guards it, and is never held during I/O.

use super::cache::Cache;
use super::writer::Change;
use crate::files::file::PATCH_BIT;
use crate::files::index::{LogIds, Place, Places};
use crate::files::layout::{Layout, Lies};
use crate::record::format::Position;
use crate::record::model::{LogId, LogRecord};
use std::collections::BTreeMap;

/// The current state of the log, as readers see it.
#[derive(Default)]
pub(crate) struct Shared {
    /// Updated when a record or a truncation is submitted.
    pub(crate) ids: LogIds,
    /// The sparse index of the records' file positions. Updated when a record reaches its file. Until then the record is in `cache`.
    pub(crate) places: Places,
    pub(crate) cache: Cache,
    /// The generation of each editlog.
    pub(crate) generations: BTreeMap<u32, u64>,
    /// The location of each editlog.
    pub(crate) layout: Layout,
    /// Everything before this position is durable.
    pub(crate) durable: Position,
    /// The editlogs before this number are trimmed. The values 0 and 1 both mean that no editlog is trimmed.
    pub(crate) first_segment: u32,
}

impl Shared {
    /// Adds the log's next record, and returns its number from [`Cache::push`].
    ///
    /// # Panics
    /// When the record does not follow the last one, which is a bug in the caller.
    pub(crate) fn push(&mut self, record: LogRecord) -> u64 {
        let (id, last) = (record.id, self.ids.last());
        assert!(self.ids.takes(id), "record {id:?} does not follow {last:?}");
        self.ids.push(id);
        self.cache.push(record)
    }

    pub(crate) fn truncate(&mut self, first_removed: u64) {
        self.ids.truncate(first_removed);
        self.cache.truncate(first_removed);
    }

    /// Notes that the writer has written all records up to `number` to their files.
    pub(crate) fn written(&mut self, changes: Vec<Change>, number: u64, durable: Position, cache_bytes: u64) {
        self.durable = durable;
        for change in changes {
            match change {
                Change::Placed { index, at } => self.places.note(index, at),
                Change::Truncated { first_removed } => self.places.truncate(first_removed),
                Change::Sealed { segment } => self.places.fold(segment),
                Change::Opened {
                    segment,
                    generation,
                    previous_end: end,
                } => {
                    self.generations.insert(segment, generation);
                    self.layout.ends.insert(end.segment, end.offset);
                }
            }
        }
        self.cache.written(number, cache_bytes);
    }

    /// Returns the first editlog and the first index of each file that has live records, in log order.
    ///
    /// It omits a file whose first indexed record follows a patch (records fetched in a repair). This function can't know whether the patch
    /// belongs to that file.
    pub(crate) fn starts(&self) -> Vec<(u32, u64)> {
        // The first log index of each editlog that appears in `places`.
        let mut firsts = BTreeMap::new();
        let mut before = None;
        for place in &self.places.list {
            let behind_a_patch = before.is_some_and(|segment| segment & PATCH_BIT != 0);
            let first = (!behind_a_patch).then_some(place.first_index);
            firsts.entry(place.at.segment).or_insert(first);
            before = Some(place.at.segment);
        }
        let mut starts: Vec<(u32, u64)> = Vec::new();
        let mut file: Option<(u32, Option<&Lies>)> = None;
        let mut is_known = false;
        for number in self.layout.ends.keys().copied().chain([self.durable.segment]) {
            let home = self.layout.merged.get(&number);
            let goes_on = match (file, home) {
                (Some((_, Some(of))), Some(home)) => of.path == home.path,
                _ => false,
            };
            if !goes_on {
                file = Some((number, home));
                is_known = false;
            }
            if let Some((first_segment, _)) = file
                && let Some(first) = firsts.get(&number)
                && !is_known
            {
                is_known = true;
                starts.extend(first.map(|index| (first_segment, index)));
            }
        }
        starts
    }

    /// Finds the last file whose first index is at most `next`, and returns that file's first editlog.
    pub(crate) fn start_before(&self, next: u64) -> u32 {
        let starts = self.starts();
        let start = starts.iter().rev().find(|(_, first)| *first <= next);
        start.map_or(1, |(segment, _)| *segment).max(self.first_segment)
    }

    /// Whether the log can begin after `before`. It can if `before` is a record of the log, or comes after all of the log's records.
    pub(crate) fn can_begin_behind(&self, before: LogId) -> bool {
        self.ids.clone().trim(before)
    }

    /// Makes the log begin after `before`, in `segment`.
    pub(crate) fn trim(&mut self, segment: u32, before: LogId) {
        if self.ids.trim(before) {
            self.places.trim(segment);
            self.layout.trim(segment);
            self.generations.retain(|number, _| *number >= segment);
            self.first_segment = segment;
            if self.ids.runs.is_empty() {
                // Clear the cache, because the next record need not follow the cached ones.
                self.cache.truncate(0);
            }
        }
    }

    /// Returns three values: the place where a read of `index` starts, the first index beyond that place, and the editlog's generation.
    pub(crate) fn find(&self, index: u64) -> Option<(Place, u64, u64)> {
        let (place, end) = self.places.find(index)?;
        let Position { segment, .. } = place.at;
        Some((place, end, *self.generations.get(&segment)?))
    }
}

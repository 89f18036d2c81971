//! Holds the state that is shared by the writer, the reader, and the callers that submit records. One lock guards this state. The lock is
//! never held during I/O.

use super::cache::Cache;
use super::writer::Change;
use crate::files::editlog::{PATCH_BIT, follows_early_roll};
use crate::files::index::{LogIds, Place, Places};
use crate::files::layout::Layout;
use crate::record::format::Position;
use crate::record::types::{LogId, LogRecord};
use std::collections::BTreeMap;

/// The current state of the log, as readers see it.
#[derive(Default)]
pub(crate) struct LogState {
    /// Updated when a record or a truncation is submitted.
    pub(crate) ids: LogIds,
    /// The sparse index of the records' file positions. Updated when a record reaches its file. Until then the record is in `cache`.
    pub(crate) places: Places,
    pub(crate) cache: Cache,
    /// The generation of each editlog. It seeds the checksums of the editlog's records, so that old records in a reused file are invalid.
    pub(crate) generations: BTreeMap<u32, u64>,
    /// The location of each editlog.
    pub(crate) layout: Layout,
    /// Everything before this position is durable.
    pub(crate) durable: Position,
    /// The editlogs before this number are trimmed. The values 0 and 1 both mean that no editlog is trimmed.
    pub(crate) first_editlog: u32,
}

impl LogState {
    /// Adds the log's next record, and returns its number from [`Cache::push`].
    ///
    /// # Panics
    /// When the record does not follow the last one, which is a bug in the caller.
    pub(crate) fn push(&mut self, record: LogRecord) -> u64 {
        let (id, last) = (record.id, self.ids.last());
        assert!(self.ids.accepts(id), "record {id:?} does not follow {last:?}");
        self.ids.push(id);
        let number = self.cache.push(record);
        self.assert_invariants();
        number
    }

    pub(crate) fn truncate(&mut self, first_removed: u64) {
        self.ids.truncate(first_removed);
        self.cache.truncate(first_removed);
        self.assert_invariants();
    }

    /// Checks the log's positions in a debug build: trimmed < first ≤ last = the cache's last. Runs and places ascend.
    fn assert_invariants(&self) {
        let LogIds { runs, end, before } = &self.ids;
        debug_assert!(
            runs.is_sorted_by(|a, b| a.first_index < b.first_index && a.term <= b.term)
                && runs.last().is_none_or(|run| run.first_index < *end),
            "the log's ids do not ascend: {:?}",
            self.ids
        );
        debug_assert!(
            before.is_none_or(|before| before.index + 1 == self.ids.first_index().unwrap_or(*end)),
            "the log does not begin after its last trimmed record: {:?}",
            self.ids
        );
        debug_assert!(
            self.cache
                .last_id()
                .is_none_or(|cached| Some(cached) == self.ids.last()),
            "the cache ends with {:?}, but the log with {:?}",
            self.cache.last_id(),
            self.ids.last()
        );
        debug_assert!(
            self.places.list.is_sorted_by_key(|place| place.first_index),
            "the log's places do not ascend: {:?}",
            self.places
        );
    }

    /// Notes that the writer has written all records up to `number` to their files.
    pub(crate) fn apply_written(
        &mut self,
        changes: Vec<Change>,
        number: u64,
        durable: Position,
        cache_bytes: u64,
    ) {
        // Each later record states this position, and recovery trusts it.
        assert!(
            durable >= self.durable,
            "the durable position goes back from {:?} to {durable:?}",
            self.durable
        );
        self.durable = durable;
        for change in changes {
            match change {
                Change::Placed { index, at } => self.places.record_position(index, at),
                Change::Truncated { first_removed } => self.places.truncate(first_removed),
                Change::Sealed { editlog } => self.places.replace_with_placeholder(editlog),
                Change::Opened {
                    editlog,
                    generation,
                    previous_end: end,
                } => {
                    self.generations.insert(editlog, generation);
                    self.layout.ends.insert(end.editlog, end.offset);
                }
            }
        }
        self.cache.written(number, cache_bytes);
        self.assert_invariants();
    }

    /// Returns one pair for each file that has live records (records that are neither truncated nor trimmed), in log order. The pair is the
    /// number of the file's first editlog, and the file's first log index. A file holds several editlogs if they were merged.
    ///
    /// The first log index of a file comes from the file's first entry in `places`. The entry just before that one may point into a patch,
    /// which holds records that a repair fetched. This function can't know whether the patch's records belong to the file. If they do, the
    /// file begins at an earlier log index than its first entry shows. So the result omits such a file.
    pub(crate) fn file_starts(&self) -> Vec<(u32, u64)> {
        // The first log index of each editlog that appears in `places`.
        let mut first_indexes: BTreeMap<u32, Option<u64>> = BTreeMap::new();
        let mut before = None;
        for place in &self.places.list {
            let follows_patch = before.is_some_and(|editlog| editlog & PATCH_BIT != 0);
            let first = (!follows_patch).then_some(place.first_index);
            first_indexes.entry(place.at.editlog).or_insert(first);
            before = Some(place.at.editlog);
        }
        let editlogs = Vec::from_iter(self.layout.ends.keys().copied().chain([self.durable.editlog]));
        let start_of = |file: &[u32]| {
            let first_index = file.iter().find_map(|number| first_indexes.get(number).copied());
            Some((file[0], first_index.flatten()?))
        };
        let files = self.layout.group_by_file(&editlogs);
        files.into_iter().filter_map(start_of).collect()
    }

    /// Whether editlog `number` began with an early roll.
    pub(crate) fn follows_early_roll(&self, number: u32) -> bool {
        let generation = self.generations.get(&number);
        generation.is_some_and(|generation| follows_early_roll(*generation))
    }

    /// Implements [`Storage::rolled_early_at`](crate::Storage::rolled_early_at).
    pub(crate) fn rolled_early_at(&self) -> u64 {
        let mut editlogs = self.generations.range(..PATCH_BIT).rev();
        let rolled = editlogs.find(|(_, generation)| follows_early_roll(**generation));
        let since_roll = rolled.map_or(0, |(number, _)| *number)..PATCH_BIT;
        let mut places = self.places.list.iter();
        let first = places.find(|place| since_roll.contains(&place.at.editlog));
        let first = first.map_or(self.ids.end, |place| place.first_index);
        first.max(self.ids.before.map_or(0, |id| id.index + 1))
    }

    /// Finds the last file whose first index is at most `next`, and returns that file's first editlog.
    pub(crate) fn file_start_before(&self, next: u64) -> u32 {
        let file_starts = self.file_starts();
        let start = file_starts.iter().rev().find(|(_, first)| *first <= next);
        start.map_or(1, |(editlog, _)| *editlog).max(self.first_editlog)
    }

    /// Whether the log can be trimmed so that it begins after the record `before`. This is possible if the log contains that record, or if
    /// that record comes after the whole log.
    pub(crate) fn can_begin_after(&self, before: LogId) -> bool {
        self.ids.clone().trim(before)
    }

    /// Trims the log, so that it begins after the record `before`. `editlog` becomes the first editlog.
    pub(crate) fn trim(&mut self, editlog: u32, before: LogId) {
        if self.ids.trim(before) {
            self.places.trim(editlog);
            self.layout.trim(editlog);
            self.generations.retain(|number, _| *number >= editlog);
            self.first_editlog = editlog;
            if self.ids.runs.is_empty() {
                // Clear the cache, because there may be a gap between the cached records and the next record.
                self.cache.truncate(0);
            }
        }
        self.assert_invariants();
    }

    /// Returns three values: the place where a read of `index` starts, the first log index that this place does not cover, and the
    /// generation of the place's editlog.
    pub(crate) fn find(&self, index: u64) -> Option<(Place, u64, u64)> {
        let (place, end) = self.places.find(index)?;
        Some((place, end, *self.generations.get(&place.at.editlog)?))
    }
}

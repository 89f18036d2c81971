//! Tracks the position and term of every record in the log. The log is stored in a series of files, the *editlogs*.
//!
//! The index decides which records survive a truncation, and at which byte a reader starts. It does no I/O. It is sparse: it keeps one
//! *place* (a position where a reader can start) per [`PLACE_EVERY_BYTES`], and one *run* of record ids per leader. So a log of terabytes
//! has an index of megabytes. A record is *live* if it has been neither truncated nor trimmed.

use super::patch::Patch;
use crate::record::format::Position;
use crate::record::types::LogId;

/// The distance between two places. A reader skips at most this many bytes, plus one record.
pub(crate) const PLACE_EVERY_BYTES: u32 = 64 * 1024;

/// Consecutive records with the same term and leader. A run ends where the next run begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) first_index: u64,
    pub(crate) term: u64,
    pub(crate) leader: u64,
}

impl Run {
    const fn id(&self, index: u64) -> LogId {
        LogId::new(self.term, self.leader, index)
    }
}

/// The ids of the live records. Their indexes are consecutive from `first` to `end`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogIds {
    pub(crate) runs: Vec<Run>,
    /// The index after the last record. If `runs` is empty, this is the index that the first record will get.
    pub(crate) end: u64,
    /// The last trimmed record. The first live record follows it.
    pub(crate) before: Option<LogId>,
}

impl LogIds {
    pub(crate) fn first_index(&self) -> Option<u64> {
        self.runs.first().map(|r| r.first_index)
    }

    /// Returns an empty log that begins after `before`.
    pub(crate) fn empty_after(before: Option<LogId>) -> Self {
        LogIds {
            runs: Vec::new(),
            end: before.map_or(0, |id| id.index + 1),
            before,
        }
    }

    /// Returns the last record, or the last trimmed record if the log is empty.
    pub(crate) fn last(&self) -> Option<LogId> {
        let last = self.runs.last().map(|r| r.id(self.end - 1));
        last.or(self.before)
    }

    /// Removes all records up to and including `before`. Returns `false` and changes nothing if `before` does not match the log.
    #[must_use]
    pub(crate) fn trim(&mut self, before: LogId) -> bool {
        let begins = before.index + 1;
        let contains_before =
            self.end > before.index && self.first_index().is_some_and(|first| first < begins);
        if contains_before && self.get(before.index) != Some(before) {
            return false;
        }
        if self.end <= begins {
            *self = LogIds::empty_after(Some(before));
            return true;
        }
        if !contains_before && self.first_index() != Some(begins) {
            return false;
        }
        let next = self.runs.partition_point(|r| r.first_index <= begins);
        self.runs.drain(..next.saturating_sub(1));
        if let Some(first) = self.runs.first_mut() {
            first.first_index = first.first_index.max(begins);
        }
        self.before = Some(before);
        true
    }

    pub(crate) fn get(&self, index: u64) -> Option<LogId> {
        if self.before.is_some_and(|before| before.index == index) {
            return self.before;
        }
        if index >= self.end {
            return None;
        }
        let next = self.runs.partition_point(|r| r.first_index <= index);
        Some(self.runs[next.checked_sub(1)?].id(index))
    }

    /// Whether a record with this id may come next. The record must have the next index, and its term must not be lower than the last
    /// record's term. A log that is empty and was never trimmed accepts any id, because the log may start after a snapshot.
    pub(crate) fn accepts(&self, id: LogId) -> bool {
        self.last()
            .is_none_or(|last| id.index == last.index + 1 && id.term >= last.term)
    }

    /// Adds the next record, which must satisfy [`LogIds::accepts`].
    pub(crate) fn push(&mut self, id: LogId) {
        let is_same_run = |r: &Run| r.term == id.term && r.leader == id.leader;
        if !self.runs.last().is_some_and(is_same_run) {
            self.runs.push(Run {
                first_index: id.index,
                term: id.term,
                leader: id.leader,
            });
        }
        self.end = id.index + 1;
    }

    /// Removes every record from `first_removed` on.
    pub(crate) fn truncate(&mut self, first_removed: u64) {
        while self.runs.last().is_some_and(|r| r.first_index >= first_removed) {
            self.runs.pop();
        }
        self.end = if self.runs.is_empty() {
            self.before.map_or(0, |id| id.index + 1)
        } else {
            self.end.min(first_removed)
        };
    }
}

/// A position where a reader can start, with the index of the record there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) first_index: u64,
    /// The record's position. No record is at byte 0, so offset 0 marks a placeholder. A placeholder means that the editlog's places are
    /// not in memory, and must be read from the editlog's stored summary.
    pub(crate) at: Position,
}

impl Place {
    /// Returns the placeholder for all places of an editlog whose first live record is `first_index`.
    pub(crate) const fn placeholder(editlog: u32, first_index: u64) -> Self {
        Place {
            first_index,
            at: Position { editlog, offset: 0 },
        }
    }

    /// Whether this is the placeholder for all places of its editlog.
    pub(crate) const fn is_placeholder(&self) -> bool {
        self.at.offset == 0
    }
}

/// The places, in log order. From one place to the next, the live records follow each other in the file. Only control records can lie
/// between them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Places {
    pub(crate) list: Vec<Place>,
    /// Whether the next record needs a new place, because it does not directly follow the last noted record.
    needs_new_place: bool,
}

impl Places {
    /// Replaces the places of `editlog` with one placeholder. Those places must be the last ones in the list.
    pub(crate) fn replace_with_placeholder(&mut self, editlog: u32) {
        let last_of_other_editlog = self.list.iter().rposition(|p| p.at.editlog != editlog);
        let from = last_of_other_editlog.map_or(0, |last| last + 1);
        if let Some(first) = self.list.get(from).copied() {
            self.list.truncate(from);
            self.list.push(Place::placeholder(editlog, first.first_index));
            self.needs_new_place = true;
        }
    }

    /// Wraps the places of a sealed editlog.
    pub(crate) const fn from_list(list: Vec<Place>) -> Self {
        Places {
            list,
            needs_new_place: false,
        }
    }

    pub(crate) fn record_position(&mut self, index: u64, at: Position) {
        let near = self.list.last().is_some_and(|p| {
            p.at.editlog == at.editlog && at.offset.saturating_sub(p.at.offset) < PLACE_EVERY_BYTES
        });
        if self.needs_new_place || !near {
            self.list.push(Place {
                first_index: index,
                at,
            });
            self.needs_new_place = false;
        }
    }

    pub(crate) fn truncate(&mut self, first_removed: u64) {
        while self.list.last().is_some_and(|p| p.first_index >= first_removed) {
            self.list.pop();
        }
        self.needs_new_place = true;
    }

    /// Removes the places in editlogs before `editlog`.
    pub(crate) fn trim(&mut self, editlog: u32) {
        self.list.retain(|p| p.at.editlog >= editlog);
    }

    /// Notes a missing record, so that the next record gets a new place.
    pub(crate) fn record_missing(&mut self) {
        self.needs_new_place = true;
    }

    /// Returns the place from which to search for `index`, and the first index that this place does not cover.
    pub(crate) fn find(&self, index: u64) -> Option<(Place, u64)> {
        let next = self.list.partition_point(|p| p.first_index <= index);
        let place = *self.list.get(next.checked_sub(1)?)?;
        Some((place, self.list.get(next).map_or(u64::MAX, |p| p.first_index)))
    }
}

/// The changes that one editlog makes to the log: an optional truncation, and then appended records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EditlogChanges {
    /// The first index that this editlog removes from the log, or `None` if it does not truncate the log.
    pub(crate) removes_from: Option<u64>,
    /// The records that the editlog appends after the truncation.
    pub(crate) ids: LogIds,
    /// The places of these records.
    pub(crate) places: Places,
    /// The index after the last record that is known to be committed.
    pub(crate) committed_end: u64,
}

impl EditlogChanges {
    pub(crate) fn push(&mut self, id: LogId, at: Position) {
        self.ids.push(id);
        self.places.record_position(id.index, at);
    }

    /// Notes a record that can't be read. The record still takes up its index, so that the later records keep their indexes.
    pub(crate) fn record_missing(&mut self, id: LogId) {
        self.ids.push(id);
        self.places.record_missing();
    }

    /// Whether the records of `patch` may come next. `before` is the log before this editlog.
    pub(crate) fn accepts_patch(&self, before: &LogIds, patch: &Patch) -> bool {
        let ids = || patch.records.iter().map(|(id, _)| *id);
        let dense = ids()
            .zip(ids().skip(1))
            .all(|(a, b)| b.index == a.index + 1 && b.term >= a.term);
        dense && ids().next().is_none_or(|first| self.accepts(before, first))
    }

    pub(crate) fn truncate(&mut self, first_removed: u64) {
        self.removes_from = Some(self.removes_from.map_or(first_removed, |r| r.min(first_removed)));
        self.ids.truncate(first_removed);
        self.places.truncate(first_removed);
    }

    /// Returns the index after the last live record. `before` is the log before this editlog.
    pub(crate) fn next_index(&self, before: &LogIds) -> u64 {
        if self.ids.runs.is_empty() {
            self.removes_from
                .map_or(before.end, |removed| removed.min(before.end))
        } else {
            self.ids.end
        }
    }

    /// Whether a record with this id may come next in this editlog. `before` is the log before this editlog.
    pub(crate) fn accepts(&self, before: &LogIds, id: LogId) -> bool {
        if !self.ids.runs.is_empty() {
            return self.ids.accepts(id);
        }
        let Some(removed) = self.removes_from else {
            return before.accepts(id);
        };
        let kept = removed.checked_sub(1);
        let last = kept.and_then(|i| before.get(i.min(before.end.saturating_sub(1))));
        last.is_none_or(|last| id.index == last.index + 1 && id.term >= last.term)
    }
}

/// The index of the whole log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogIndex {
    pub(crate) ids: LogIds,
    pub(crate) places: Places,
    pub(crate) committed_end: u64,
}

impl LogIndex {
    /// Applies the next editlog to the index. Returns `false` and changes nothing if the editlog does not continue the log.
    #[must_use]
    pub(crate) fn apply_editlog(&mut self, editlog: &EditlogChanges) -> bool {
        let mut ids = self.ids.clone();
        if let Some(from) = editlog.removes_from {
            ids.truncate(from);
        }
        for (i, run) in editlog.ids.runs.iter().enumerate() {
            let next = editlog.ids.runs.get(i + 1);
            let end = next.map_or(editlog.ids.end, |next| next.first_index);
            let first = run.id(run.first_index);
            if end <= run.first_index || !ids.accepts(first) {
                return false;
            }
            ids.push(first);
            ids.end = end;
        }
        self.ids = ids;
        if let Some(from) = editlog.removes_from {
            self.places.truncate(from);
        }
        self.places.list.extend_from_slice(&editlog.places.list);
        self.places.needs_new_place = true;
        self.committed_end = self.committed_end.max(editlog.committed_end);
        true
    }
}

//! Maps the journal's offsets to log indexes.

use redoubt_types::{Db, Offset, Txid};
use std::collections::VecDeque;

/// The facts about an admitted entry that a reader needs, but that the entry's log record doesn't store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// Offset of its first byte.
    pub start: Offset,
    /// Its log index.
    pub log_index: u64,
    /// The txid of the first transaction that ends in the entry. If no transaction ends in the entry, this is the txid of the transaction
    /// that the entry is a fragment of.
    pub first_txid: Txid,
    /// The number of transactions that end in the entry.
    pub groups: u32,
    /// The database selected before its first byte.
    pub db: Db,
    /// Whether its first byte begins a transaction.
    pub at_group_start: bool,
}

/// The position at which a reader continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seek {
    /// The entry that holds the next byte to read. Offset `n` means that the reader continues after the first `n` bytes of the stream.
    Offset(Offset),
    /// The first entry at or after this log index.
    Log(u64),
}

/// A range of admitted entries, in order. The fragments of an unfinished transaction are stored in a separate list, because no reader may
/// see them (H3).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntryIndex {
    /// The index covers every entry from this log index on, and every byte from this offset on.
    begins: (u64, Offset),
    /// The end of the last whole transaction.
    end: Offset,
    whole: VecDeque<IndexEntry>,
    pending: Vec<IndexEntry>,
}

impl EntryIndex {
    /// Returns an empty index that begins at `log_index`. `tail` is the journal's tail at that log index.
    pub(crate) fn beginning_at(log_index: u64, tail: Offset) -> Self {
        EntryIndex {
            begins: (log_index, tail),
            end: tail,
            ..EntryIndex::default()
        }
    }

    /// The first log index that this index covers.
    pub(crate) fn begins_at(&self) -> u64 {
        self.begins.0
    }

    /// Adds an admitted entry. `tail` is the journal's new tail if the entry ends a transaction.
    pub fn push(&mut self, entry: IndexEntry, tail: Option<Offset>) {
        self.pending.push(entry);
        if let Some(tail) = tail {
            self.whole.extend(self.pending.drain(..));
            self.end = tail;
        }
    }

    /// Makes an empty journal begin at `tail`.
    pub fn begin(&mut self, tail: Offset) {
        debug_assert!(
            self.whole.is_empty(),
            "an adoption would replace a journal that holds data"
        );
        self.end = tail;
    }

    /// Drops the fragments of an unfinished transaction.
    pub(crate) fn discard_pending(&mut self) {
        self.pending.clear();
    }

    /// Drops the entries before `log_index`. `tail` is the tail that the journal had at that log index.
    pub(crate) fn forget_before(&mut self, log_index: u64, tail: Offset) {
        while self.whole.front().is_some_and(|e| e.log_index < log_index) {
            self.whole.pop_front();
        }
        self.begins = (log_index, tail);
    }

    /// Returns up to `count_max` entries of whole transactions, starting at `seek`. The list is empty at or past the end. Returns `None` if
    /// `seek` is before the start of this index.
    pub fn read(&self, seek: Seek, count_max: usize) -> Option<Vec<IndexEntry>> {
        let at = match seek {
            Seek::Offset(offset) if offset < self.begins.1 => return None,
            Seek::Log(index) if index < self.begins.0 => return None,
            Seek::Offset(offset) if offset >= self.end => self.whole.len(),
            Seek::Offset(offset) => self
                .whole
                .partition_point(|e| e.start <= offset)
                .saturating_sub(1),
            Seek::Log(index) => self.whole.partition_point(|e| e.log_index < index),
        };
        Some(self.whole.range(at..).take(count_max).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(start: u64) -> IndexEntry {
        IndexEntry {
            start: Offset::new(start),
            log_index: start + 100,
            first_txid: Txid::FIRST,
            groups: 1,
            db: Db::default(),
            at_group_start: true,
        }
    }

    fn whole(starts: &[(u64, u64)]) -> EntryIndex {
        let mut i = EntryIndex::default();
        for (start, end) in starts {
            i.push(entry(*start), Some(Offset::new(*end)));
        }
        i
    }

    fn from(i: &EntryIndex, offset: u64) -> Option<Vec<IndexEntry>> {
        i.read(Seek::Offset(Offset::new(offset)), 9)
    }

    #[test]
    fn finds_the_entry_that_holds_a_byte() {
        let i = whole(&[(0, 10), (10, 25), (25, 40)]);
        let all = [entry(0), entry(10), entry(25)];
        for (offset, at) in [
            (0, 0),
            (9, 0),
            (10, 1),
            (24, 1),
            (25, 2),
            (39, 2),
            (40, 3),
            (99, 3),
        ] {
            assert_eq!(from(&i, offset).unwrap(), all[at..], "from {offset}");
        }
        for (index, at) in [(0, 0), (100, 0), (101, 1), (110, 1), (111, 2), (126, 3)] {
            assert_eq!(i.read(Seek::Log(index), 9).unwrap(), all[at..], "from {index}");
        }
        assert_eq!(i.read(Seek::Log(0), 2).unwrap(), all[..2]);
    }

    #[test]
    fn fragments_are_visible_only_once_their_transaction_is_whole() {
        let mut i = whole(&[(0, 10)]);
        i.push(entry(10), None);
        assert_eq!(from(&i, 0).unwrap(), [entry(0)]);
        assert_eq!(from(&i, 10).unwrap(), []);
        i.discard_pending();
        i.push(entry(10), None);
        i.push(entry(20), Some(Offset::new(30)));
        assert_eq!(from(&i, 0).unwrap(), [entry(0), entry(10), entry(20)]);
    }

    #[test]
    fn dropped_entries_are_unknown_rather_than_absent() {
        let mut i = whole(&[(0, 10), (10, 25), (25, 40)]);
        i.forget_before(105, Offset::new(10));
        assert_eq!(from(&i, 9), None);
        assert_eq!(i.read(Seek::Log(104), 9), None);
        assert_eq!(from(&i, 10).unwrap(), [entry(10), entry(25)]);
        assert_eq!(i.read(Seek::Log(105), 9).unwrap(), [entry(10), entry(25)]);
        let later = EntryIndex::beginning_at(200, Offset::new(40));
        assert_eq!(from(&later, 39), None);
        assert_eq!(from(&later, 40).unwrap(), []);
    }
}

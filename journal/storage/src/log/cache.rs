//! Keeps the newest records of the log in memory. It uses no clock and does no I/O.
//!
//! A record is readable from the moment it is submitted, because the cache never evicts a record that is not yet in its file.

use crate::record::types::{LogId, LogRecord};
use std::collections::VecDeque;

/// The newest records of the log. They have no gaps, and they end with the log's last record.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    /// Each record with a sequence number. The log index can't serve as that number, because an index can occur again after a truncation.
    records: VecDeque<(u64, LogRecord)>,
    bytes: u64,
    pushed: u64,
    written: u64,
    /// The value of `written` at the last call of `sweep`.
    swept: u64,
}

impl Cache {
    /// Adds the log's next record. Returns the number to pass to [`Cache::written`] once the record is in its file.
    pub(crate) fn push(&mut self, record: LogRecord) -> u64 {
        self.bytes += record.payload.len() as u64;
        self.pushed += 1;
        self.records.push_back((self.pushed, record));
        self.pushed
    }

    /// Removes every record from `first_removed` on.
    pub(crate) fn truncate(&mut self, first_removed: u64) {
        while let Some((_, last)) = self.records.back()
            && last.id.index >= first_removed
        {
            self.bytes -= last.payload.len() as u64;
            self.records.pop_back();
        }
    }

    /// Notes that all records up to `number` are in their files. Evicts the oldest written records until the cache holds at most
    /// `bytes_max` bytes of payload.
    pub(crate) fn written(&mut self, number: u64, bytes_max: u64) {
        self.written = self.written.max(number);
        while self.bytes > bytes_max && self.records.front().is_some_and(|(n, _)| *n <= self.written) {
            let evicted = self.records.pop_front();
            self.bytes -= evicted.map_or(0, |(_, r)| r.payload.len() as u64);
        }
    }

    /// Evicts the records that were already in their files at the last sweep. Returns whether any records remain.
    pub(crate) fn sweep(&mut self) -> bool {
        let old = self.records.partition_point(|(number, _)| *number <= self.swept);
        let evicted = self.records.drain(..old);
        self.bytes -= evicted.map(|(_, r)| r.payload.len() as u64).sum::<u64>();
        self.records.shrink_to(2 * self.records.len());
        self.swept = self.written;
        !self.records.is_empty()
    }

    pub(crate) fn last_id(&self) -> Option<LogId> {
        self.records.back().map(|(_, record)| record.id)
    }

    /// Returns the first cached index.
    pub(crate) fn first_index(&self) -> Option<u64> {
        self.records.front().map(|(_, r)| r.id.index)
    }

    /// Returns the records from `start` up to `end`, excluding `end`. Their payloads total at most `bytes_max`, except that the first
    /// record may be larger. Returns `None` if `start` is not cached.
    pub(crate) fn get(&self, start: u64, end: u64, bytes_max: u64) -> Option<Vec<LogRecord>> {
        let skip = start.checked_sub(self.first_index()?)? as usize;
        if skip >= self.records.len() {
            return None;
        }
        let mut bytes = 0;
        let mut out = Vec::new();
        for (_, r) in self.records.range(skip..).take_while(|(_, r)| r.id.index < end) {
            bytes += r.payload.len() as u64;
            if !out.is_empty() && bytes > bytes_max {
                break;
            }
            out.push(r.clone());
        }
        Some(out)
    }
}

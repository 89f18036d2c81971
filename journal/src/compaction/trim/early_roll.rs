//! Decides when the log continues in a new editlog although the old one is not full.
//!
//! A trim removes only whole files, and a quiet journal would keep one file for weeks. So an editlog ends once the stream has gone on for
//! an eighth of the retention R since the editlog's first write. That bounds the time for which a deleted value stays on disk:
//!
//! ```text
//! 0       the value is written and deleted
//! R / 8   its editlog takes no later entry
//! 5R / 8  a base follows that editlog, because a compaction is due every R / 2
//! 13R / 8 that base is as old as R, and the trim removes the editlog
//! ```
//!
//! An editlog without a write ends after R / 2, so that the lease renewals of an idle journal can be trimmed.
//!
//! The rule reads the entries' capture times, and no clock. So a node that catches up cuts its log where the other nodes did.

use crate::admission::{Command, LogEntry};
use crate::compaction::Retention;
use crate::compaction::due::PING;
use crate::storage::{LogRecord, RecordKind, Storage};
use redoubt_types::WallTime;

/// Only a base lets a node remove files. So without new bases, the node stops making small files after this many.
const ROLLS_PER_BASE_MAX: u32 = 16;
/// How many bytes of payload a start reads to find the first write since the last early roll.
const SEARCH_BYTES_MAX: u64 = 64 * 1024;

/// A log record, as far as the rule is concerned.
#[derive(Clone, Copy, Debug)]
enum Entry {
    Write(WallTime),
    Ping(WallTime),
    Base,
    Other,
}

impl Entry {
    fn of(record: &LogRecord) -> Entry {
        if record.kind != RecordKind::Normal {
            return Entry::Other;
        }
        match LogEntry::decode_as_command(&record.payload) {
            Ok(Command::Append(entry)) if has_only_pings(&entry.payload) => Entry::Ping(entry.captured),
            Ok(Command::Append(entry)) => Entry::Write(entry.captured),
            Ok(Command::Base(_)) => Entry::Base,
            _ => Entry::Other,
        }
    }

    const fn write_time(self) -> Option<WallTime> {
        match self {
            Entry::Write(captured) => Some(captured),
            _ => None,
        }
    }
}

fn has_only_pings(stream: &[u8]) -> bool {
    stream
        .chunks(PING.len())
        .all(|bytes| bytes.eq_ignore_ascii_case(PING))
}

struct RollRule {
    period_ms: u64,
    /// The capture time of the first write since the last early roll.
    first_write: Option<WallTime>,
    rolls_since_base: u32,
    /// The capture time of the first entry that this process has seen since that roll.
    first_entry: Option<WallTime>,
}

impl RollRule {
    const fn new(retention: Retention, first_write: Option<WallTime>) -> Self {
        RollRule {
            period_ms: (retention.effective_age().as_millis() / 8) as u64,
            first_write,
            rolls_since_base: 0,
            first_entry: None,
        }
    }

    /// Whether `entry` must begin a new editlog.
    fn rolls_before(&mut self, entry: Entry) -> bool {
        let captured = match entry {
            Entry::Write(captured) | Entry::Ping(captured) => captured,
            Entry::Base => {
                self.rolls_since_base = 0;
                return false;
            }
            Entry::Other => return false,
        };
        // A step back counts too. Otherwise one write with a wrong time would keep its editlog open.
        let has_aged = |first: Option<WallTime>, periods| {
            first.is_some_and(|first| {
                captured.ms().abs_diff(first.ms()) >= self.period_ms.saturating_mul(periods)
            })
        };
        let is_due = has_aged(self.first_write, 1)
            || has_aged(self.first_entry.filter(|_| self.first_write.is_none()), 4);
        let rolls = is_due && self.rolls_since_base < ROLLS_PER_BASE_MAX;
        if rolls {
            (self.first_write, self.first_entry) = (None, None);
            self.rolls_since_base += 1;
        }
        self.first_entry.get_or_insert(captured);
        self.first_write = self.first_write.or(entry.write_time());
        rolls
    }
}

/// Makes `storage` follow the rule from now on. Call it before the first append.
pub(crate) async fn roll_by_age(storage: &Storage, retention: Retention) {
    let start = storage.rolled_early_at();
    let read = storage.read(start, u64::MAX, SEARCH_BYTES_MAX).await;
    let records = read.unwrap_or_default();
    let found = records.iter().find_map(|record| Entry::of(record).write_time());
    let end = storage.last_log_id().map_or(0, |id| id.index + 1);
    // The unread records may hold a write of any age.
    let unknown = (start + (records.len() as u64) < end).then_some(WallTime::from_ms(0));
    let mut rule = RollRule::new(retention, found.or(unknown));
    storage.roll_before(move |record| rule.rolls_before(Entry::of(record)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn write(second: u64) -> Entry {
        Entry::Write(WallTime::from_ms(1000 * second))
    }

    fn ping(second: u64) -> Entry {
        Entry::Ping(WallTime::from_ms(1000 * second))
    }

    /// Returns the positions of the entries that begin an editlog, with a period of 10 s.
    fn rolls(entries: &[Entry]) -> Vec<usize> {
        let retention = Retention {
            age: Duration::from_secs(80),
            bytes: 0,
        };
        let mut rule = RollRule::new(retention, None);
        Vec::from_iter((0..entries.len()).filter(|i| rule.rolls_before(entries[*i])))
    }

    #[test]
    fn an_editlog_ends_one_period_after_its_first_write() {
        assert_eq!(
            rolls(&[ping(20), write(50), write(59), write(60), ping(70)]),
            [3, 4]
        );
        assert_eq!(
            rolls(&[write(0), Entry::Other, ping(10), ping(49), ping(50)]),
            [2, 4]
        );
        assert_eq!(rolls(&[write(9000), write(1), write(2)]), [1]);
    }

    #[test]
    fn a_ping_is_no_write_in_either_case() {
        assert!(has_only_pings(b"*1\r\n$4\r\nping\r\n*1\r\n$4\r\nPING\r\n"));
        assert!(!has_only_pings(b"*1\r\n$4\r\nping\r\n*1\r\n$7\r\nFLUSHDB\r\n"));
    }

    #[test]
    fn a_journal_without_compactions_gets_few_small_files() {
        let mut entries = Vec::from_iter((0..100).map(|n| write(10 * n)));
        entries.extend([Entry::Base, ping(1000)]);
        assert_eq!(rolls(&entries), Vec::from_iter((1..=16).chain([101])));
    }
}

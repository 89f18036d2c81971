//! Decides whether the stream after the base calls for a compaction. This module is pure.
//!
//! **By cost.** A server that starts must load the base and then replay the stream. A compaction is due once the stream adds more than a
//! part of the base's time. So the time of a start follows the dataset, whatever its history. While writes go on, the stream must also
//! be large enough to justify writing the base again.
//!
//! **By age.** A node deletes old data only up to a base. So with a retention of R, a base follows each write within R / 2. A second base
//! follows the first, because the editlog with that write can be deleted only if a base lies beyond the editlog's end.
//! An idle journal gets a base every R, because its log grows by lease renewals.

use super::Retention;
use redoubt_types::{Base, BootTime, Offset};
use std::time::Duration;

/// The estimated time that a server needs for a command or a key, and for each of their bytes. The ratios matter more than the values,
/// which are those of a slow machine.
const TRANSACTION_NS: u64 = 3000;
const STREAM_BYTE_NS: u64 = 3;
const KEY_NS: u64 = 1000;
const BASE_BYTE_NS: u64 = 3;
/// A stream that replays faster than this is not worth a compaction.
const REPLAY_MIN: Duration = Duration::from_secs(1);
/// With this much stream for each base, the bases on a node take less than twice the stream's bytes.
const STREAM_PERCENT_OF_BASE_MIN: u64 = 55;
/// An idle master sends this command every few seconds. Redis writes it in lower case. Every other command is longer.
pub(super) const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
const PING_BYTES: u64 = PING.len() as u64;
/// A journal is calm if its stream replays this many times faster than it grows.
const CALM_FACTOR: u32 = 1000;
/// The shortest period over which the stream's growth is measured. A replay's offers are a little further apart.
const CALM_PERIOD: Duration = Duration::from_millis(900);

/// A length of the stream. The default is that of the empty journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Length {
    bytes: u64,
    transactions: u64,
}

impl Length {
    pub(super) const fn new(end: Offset, transactions: u64) -> Self {
        let bytes = end.get();
        Length { bytes, transactions }
    }

    fn up_to(base: &Base) -> Self {
        Length::new(base.at(), base.groups)
    }

    const fn after(self, earlier: Length) -> Length {
        Length {
            bytes: self.bytes.saturating_sub(earlier.bytes),
            transactions: self.transactions.saturating_sub(earlier.transactions),
        }
    }

    /// Whether it holds more than the `PING`s that an idle master sends.
    const fn has_writes(self) -> bool {
        self.bytes > self.transactions.saturating_mul(PING_BYTES)
    }

    fn replay_time(self) -> Duration {
        nanos(self.transactions, TRANSACTION_NS) + nanos(self.bytes, STREAM_BYTE_NS)
    }
}

fn nanos(count: u64, each: u64) -> Duration {
    Duration::from_nanos(count.saturating_mul(each))
}

/// The facts about a journal that decide whether it is due.
pub(super) struct History<'a> {
    pub(super) tail: Length,
    pub(super) base: Option<&'a Base>,
    /// The newest older base that this node holds.
    pub(super) previous_base: Option<&'a Base>,
    /// The place where this node's log begins.
    pub(super) beginning: Length,
    /// How long ago the journal got its first writer.
    pub(super) age: Option<Duration>,
}

impl History<'_> {
    fn after_base(&self) -> Length {
        self.tail.after(self.base.map(Length::up_to).unwrap_or_default())
    }

    pub(super) fn is_due_by_cost(&self, is_calm: bool) -> bool {
        let (stream, (keys, bytes)) = (self.after_base(), self.base.map_or((0, 0), |b| (b.keys, b.bytes)));
        let load_time = nanos(keys, KEY_NS) + nanos(bytes, BASE_BYTE_NS);
        stream.replay_time() >= REPLAY_MIN.max(load_time / 2)
            && (is_calm || stream.bytes >= bytes / 100 * STREAM_PERCENT_OF_BASE_MIN)
    }

    pub(super) fn is_due_by_age(&self, retention: Retention, age_of: impl Fn(&Base) -> Duration) -> bool {
        let Some(age) = self.base.map(&age_of).or(self.age) else {
            return false;
        };
        let stream = self.after_base();
        let base_covers_writes = match (self.base, self.previous_base) {
            // Two bases in quick succession may both lie in the editlog of the last write.
            (Some(base), Some(previous)) => {
                age_of(previous).saturating_sub(age) < retention.effective_age() / 4
                    || Length::up_to(base).after(Length::up_to(previous)).has_writes()
            }
            (Some(base), None) => Length::up_to(base).after(self.beginning).has_writes(),
            (None, _) => false,
        };
        let periods = if stream.has_writes() || base_covers_writes {
            2
        } else {
            1
        };
        stream.bytes > 0 && age >= retention.effective_age() / periods
    }
}

/// Measures whether a journal takes so few writes that a compaction disturbs none.
#[derive(Debug, Default)]
pub(super) struct WriteMeter {
    sample: Option<(BootTime, Length)>,
    is_calm: bool,
}

impl WriteMeter {
    pub(super) fn is_calm(&mut self, tail: Length, now: BootTime) -> bool {
        let (at, earlier) = *self.sample.get_or_insert((now, tail));
        if now.since(at) >= CALM_PERIOD {
            self.is_calm = tail.after(earlier).replay_time() <= now.since(at) / CALM_FACTOR;
            self.sample = Some((now, tail));
        }
        self.is_calm
    }
}

#[cfg(test)]
mod tests;

//! Defines positions in the journal, database numbers, epochs and wall-clock times.

use std::fmt;

/// A byte count in the master's replication stream: the journal's offset *is* the replication offset.
///
/// Offset `n` is the position after the first `n` bytes, so the first byte lies between offsets 0 and 1. A stock server that holds
/// everything up to offset `n` asks for byte `n + 1` in `PSYNC`: see [`Offset::psync`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Offset(u64);

impl Offset {
    /// The beginning of every history.
    pub const ZERO: Offset = Offset(0);

    /// Returns the offset after `bytes` bytes of the stream.
    pub const fn new(bytes: u64) -> Self {
        Offset(bytes)
    }

    /// Returns the number of bytes before this offset.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the offset that lies `bytes` later.
    ///
    /// # Panics
    /// When the stream would exceed 2^64 bytes, which only a bug can cause.
    #[must_use]
    pub const fn advance(self, bytes: u64) -> Self {
        match self.0.checked_add(bytes) {
            Some(n) => Offset(n),
            None => panic!("a bug in Redoubt: a replication offset overflowed 64 bits"),
        }
    }

    /// Returns the number of bytes since `earlier`, or `None` if `earlier` is later.
    pub const fn since(self, earlier: Offset) -> Option<u64> {
        self.0.checked_sub(earlier.0)
    }

    /// Returns the `n` of `PSYNC replid <n>` that requests everything after this offset.
    pub const fn psync(self) -> u64 {
        self.0 + 1
    }

    /// Returns the offset that the sender of `PSYNC replid <n>` already holds. This is the inverse of [`Offset::psync`]. Returns `None` for
    /// numbers below 1, which name no byte.
    pub const fn from_psync(n: i64) -> Option<Self> {
        if n < 1 { None } else { Some(Offset(n as u64 - 1)) }
    }
}

/// A transaction's sequence number. A journal's txids start at 1 and have no gaps.
///
/// A *transaction* is one top-level command of the stream (including SELECT, PING and REPLCONF GETACK), or one `MULTI … EXEC`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Txid(u64);

impl Txid {
    /// The txid of a journal's first transaction.
    pub const FIRST: Txid = Txid(1);

    /// Returns the txid of the `n`-th transaction, counted from 1, or `None` for 0.
    pub const fn new(n: u64) -> Option<Self> {
        if n == 0 { None } else { Some(Txid(n)) }
    }

    /// Returns the number, which is 1 for the first transaction.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the txid that lies `transactions` transactions later.
    #[must_use]
    pub const fn advance(self, transactions: u64) -> Self {
        Txid(self.0 + transactions)
    }
}

/// The number of a journal's *writer*, counted from 1. A higher epoch permanently fences all lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(u64);

impl Epoch {
    /// The epoch of a journal's first writer.
    pub const FIRST: Epoch = Epoch(1);

    /// Returns epoch `n`, or `None` for 0, which no writer ever holds.
    pub const fn new(n: u64) -> Option<Self> {
        if n == 0 { None } else { Some(Epoch(n)) }
    }

    /// Returns the number, which is 1 for the first writer.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the next epoch, which fences this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Epoch(self.0 + 1)
    }
}

/// A Redis database number, as `SELECT` names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Db(u32);

impl Db {
    /// Returns database `n`.
    pub const fn new(n: u32) -> Self {
        Db(n)
    }

    /// Returns the number.
    pub const fn get(self) -> u32 {
        self.0
    }
}

/// Milliseconds since the Unix epoch, by some machine's wall clock. It is used for display, for point-in-time restore, and to keep a new
/// master from serving while its clock is behind the previous master's (H10). No lease and no commit depends on a wall time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallTime(u64);

impl WallTime {
    /// Returns the time `ms` milliseconds after the Unix epoch.
    pub const fn from_ms(ms: u64) -> Self {
        WallTime(ms)
    }

    /// Returns the milliseconds since the Unix epoch.
    pub const fn ms(self) -> u64 {
        self.0
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    pub const fn since(self, earlier: WallTime) -> std::time::Duration {
        std::time::Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Returns the time that is `duration` later.
    #[must_use]
    pub const fn plus(self, duration: std::time::Duration) -> Self {
        WallTime(self.0.saturating_add(duration.as_millis() as u64))
    }

    /// Returns a stream's time after an entry with the time `next`. A small step back leaves that time unchanged. After a jump back,
    /// `next` counts, so that no wrong time is carried on.
    #[must_use]
    pub fn followed_by(self, next: WallTime) -> Self {
        match self.since(next) > crate::limits::CLOCK_DIFFERENCE_MAX {
            true => next,
            false => self.max(next),
        }
    }
}

macro_rules! display_number {
    ($($t:ty),*) => {$(
        impl fmt::Display for $t {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}
display_number!(Offset, Txid, Epoch, Db, WallTime);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn psync_asks_for_the_byte_after_the_offset() {
        assert_eq!(Offset::new(134).psync(), 135);
        assert_eq!(Offset::from_psync(135), Some(Offset::new(134)));
        assert_eq!(Offset::from_psync(1), Some(Offset::ZERO));
        assert_eq!(Offset::from_psync(0), None);
        assert_eq!(Offset::from_psync(-1), None);
    }

    #[test]
    fn distances_never_wrap() {
        assert_eq!(Offset::new(5).since(Offset::new(7)), None);
        assert_eq!(Offset::new(7).since(Offset::new(5)), Some(2));
    }
}

//! Cuts captured bytes into entries and decides when they are appended.
//!
//! There are two equal buffers. One fills while the other is in flight to the journal. They swap when everything in flight is committed. So
//! a slower journal automatically gets larger batches. To pipeline its appends, capture swaps them earlier.
//!
//! Every entry is either *whole transactions*, or *a fragment of exactly one transaction* that is too large for an entry (H3). Joined in
//! order, the entries equal the captured bytes. The amount of captured but uncommitted bytes is bounded. This module does no I/O and reads
//! no clock.

use bytes::{Bytes, BytesMut};
use redoubt_env::planted;
use redoubt_resp::stream::{StreamError, StreamScanner};
use redoubt_types::{Db, Offset, WallTime};
use std::collections::VecDeque;

/// The space to reserve for a read. It is about as much as a socket holds when a busy master writes to it.
const READ_BYTES: usize = 64 * 1024;
/// More space is reserved once less than this is free. Until then, small reads share one allocation.
const READ_BYTES_MIN: usize = 16 * 1024;

/// A buffer's limits, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The largest payload of an entry.
    pub entry_max: usize,
    /// The amount of uncommitted bytes at which clients are held back. Capture itself stops at twice this amount.
    pub uncommitted_max: u64,
}

/// One entry's payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Whole transactions, or a fragment of one.
    pub payload: Bytes,
    /// When its last byte was captured.
    pub captured: WallTime,
}

/// The bytes that are captured and not yet committed.
#[derive(Debug)]
pub struct DoubleBuffer {
    bounds: Bounds,
    scanner: StreamScanner,
    /// The bytes that are not yet cut: whole transactions, then part of one.
    uncut: BytesMut,
    /// How much of `uncut` the scanner has seen.
    scanned: usize,
    /// The end of the last whole transaction in `uncut`, or 0 if it has none.
    whole_end: usize,
    /// Whether `uncut` begins inside a transaction whose start was cut off as a fragment.
    inside_transaction: bool,
    /// The buffer that collects new entries.
    filling: VecDeque<Cut>,
    /// The entries of the buffer in flight that `next_cut` has not returned yet.
    in_flight: VecDeque<Cut>,
    /// Where the buffer in flight ends.
    in_flight_end: Offset,
    /// Where the last cut ended.
    cut_end: Offset,
    captured: Offset,
    captured_at: WallTime,
    committed: Offset,
    /// Scratch space, kept between calls to reuse its allocation.
    transaction_ends: Vec<usize>,
}

impl DoubleBuffer {
    /// Creates an empty buffer at offset `start`, which must be a transaction boundary. `db` is the database that is selected at that
    /// offset.
    pub fn new(start: Offset, db: Db, bounds: Bounds) -> Self {
        DoubleBuffer {
            bounds,
            scanner: StreamScanner::with_db(db),
            uncut: BytesMut::new(),
            scanned: 0,
            whole_end: 0,
            inside_transaction: false,
            filling: VecDeque::new(),
            in_flight: VecDeque::new(),
            in_flight_end: start,
            cut_end: start,
            captured: start,
            captured_at: WallTime::default(),
            committed: start,
            transaction_ends: Vec::new(),
        }
    }

    /// Returns the buffer to append captured bytes to. The caller must call [`DoubleBuffer::filled`] afterwards.
    pub fn space(&mut self) -> &mut BytesMut {
        if self.uncut.capacity() - self.uncut.len() < READ_BYTES_MIN {
            self.uncut.reserve(READ_BYTES);
        }
        &mut self.uncut
    }

    /// Returns the bytes that the next [`DoubleBuffer::filled`] will scan.
    pub(super) fn unscanned(&self) -> &[u8] {
        &self.uncut[self.scanned..]
    }

    /// Scans the bytes that the caller appended to [`DoubleBuffer::space`]. `now` is the time of their capture.
    ///
    /// Calls `on_transaction` for each transaction that is now complete, with the transaction's bytes and its end offset. The first
    /// argument is `None` if the transaction's start was already cut off as a fragment.
    ///
    /// # Errors
    /// When the bytes are not a replication stream. Whole transactions before the error stay and can be appended. The rest is dropped, and
    /// capture can't continue.
    pub fn filled(
        &mut self,
        now: WallTime,
        mut on_transaction: impl FnMut(Option<&[u8]>, Offset),
    ) -> Result<(), StreamError> {
        let new = self.uncut.len() - self.scanned;
        self.captured = self.captured.advance(new as u64);
        self.captured_at = now;
        let mut ends = std::mem::take(&mut self.transaction_ends);
        ends.clear();
        let from = self.scanned;
        let scan = self
            .scanner
            .scan(&self.uncut[from..], |t| ends.push(from + t.end));
        self.scanned = self.uncut.len();
        let mut cut_before = 0;
        for end in &ends {
            let end = end - cut_before;
            let transaction_bytes = (!self.inside_transaction).then(|| &self.uncut[self.whole_end..end]);
            on_transaction(transaction_bytes, self.cut_end.advance(end as u64));
            cut_before += self.end_transaction(end);
        }
        self.transaction_ends = ends;
        if let Err(e) = scan {
            self.captured = self.cut_end.advance(self.whole_end as u64);
            self.uncut.truncate(self.whole_end);
            self.scanned = self.whole_end;
            return Err(e);
        }
        self.cut_fragments();
        Ok(())
    }

    /// Handles a transaction that ends at `end` in `uncut`. Returns how many bytes were cut off the front.
    fn end_transaction(&mut self, end: usize) -> usize {
        let mut left = end;
        if !self.inside_transaction && left > self.bounds.entry_max && self.whole_end > 0 {
            // The earlier transactions get their own entry. If an entry held whole transactions and part of another one, the journal could
            // not admit or discard it as a unit.
            left -= self.cut(self.whole_end);
        }
        if !self.inside_transaction && left <= self.bounds.entry_max {
            self.whole_end = left;
            return end - left;
        }
        while left > self.bounds.entry_max {
            left -= self.cut(self.bounds.entry_max);
        }
        // The last fragment must end where its transaction ends, so no later transaction shares its entry.
        self.cut(left);
        self.inside_transaction = false;
        end
    }

    /// Cuts fragments off an incomplete transaction that is already too large for one entry.
    fn cut_fragments(&mut self) {
        if !self.inside_transaction && self.uncut.len() - self.whole_end >= self.bounds.entry_max {
            self.cut(self.whole_end);
            self.inside_transaction = true;
        }
        while self.inside_transaction && self.uncut.len() >= self.bounds.entry_max {
            self.cut(self.bounds.entry_max);
        }
    }

    /// Moves the first `len` bytes of `uncut` into the filling buffer, as one entry. Returns `len`.
    fn cut(&mut self, len: usize) -> usize {
        if len > 0 {
            let payload = self.uncut.split_to(len).freeze();
            self.filling.push_back(Cut {
                payload,
                captured: self.captured_at,
            });
            self.cut_end = self.cut_end.advance(len as u64);
            self.scanned -= len;
            self.whole_end = self.whole_end.saturating_sub(len);
        }
        len
    }

    /// Returns the next entry to append, if one is due.
    pub fn next_cut(&mut self) -> Option<Cut> {
        if self.committed >= self.in_flight_end {
            self.swap();
        }
        self.in_flight.pop_front()
    }

    /// Whether the filling buffer has something to append, and `next_cut` has returned all entries of the other buffer.
    pub(super) fn can_swap(&self) -> bool {
        self.in_flight.is_empty() && (self.whole_end > 0 || !self.filling.is_empty())
    }

    /// Makes the entries of the filling buffer due, if [`DoubleBuffer::can_swap`]. It does not wait for a commit.
    pub(super) fn swap(&mut self) {
        if self.can_swap() {
            self.cut(if planted::on("h03_part_of_a_group") {
                self.uncut.len()
            } else {
                self.whole_end
            });
            std::mem::swap(&mut self.in_flight, &mut self.filling);
            self.in_flight_end = self.cut_end;
        }
    }

    /// Returns the end of the entries that have become due.
    pub(super) fn due_end(&self) -> Offset {
        self.in_flight_end
    }

    /// Records that the journal has committed everything up to `end`.
    ///
    /// # Panics
    /// When `end` lies beyond the captured bytes, which only a bug can cause.
    pub(crate) fn committed_to(&mut self, end: Offset) {
        assert!(
            end <= self.captured,
            "committed up to {end}, but captured only up to {}",
            self.captured
        );
        self.committed = self.committed.max(end);
    }

    /// Returns the end of the captured bytes.
    pub fn captured(&self) -> Offset {
        self.captured
    }

    /// Returns the end of the committed bytes.
    pub fn committed(&self) -> Offset {
        self.committed
    }

    /// Whether all whole transactions that were captured are committed.
    pub(crate) fn is_drained(&self) -> bool {
        self.whole_end == 0 && self.committed >= self.cut_end
    }

    /// Whether a fragment was cut off a transaction that is still incomplete. Only the rest of that transaction can follow.
    pub(crate) fn is_inside_transaction(&self) -> bool {
        self.inside_transaction
    }

    /// Whether capture may read more. Clients are held back at `uncommitted_max`, but capture continues up to twice that amount. The reason
    /// is that commands which the master has already received still add bytes to the stream.
    pub fn may_read(&self) -> bool {
        self.uncommitted() < 2 * self.bounds.uncommitted_max
    }

    fn uncommitted(&self) -> u64 {
        self.captured.since(self.committed).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{command, encoded};
    use proptest::prelude::*;

    const BOUNDS: Bounds = Bounds {
        entry_max: 64,
        uncommitted_max: 1000,
    };

    fn empty_buffer() -> DoubleBuffer {
        DoubleBuffer::new(Offset::ZERO, Db::default(), BOUNDS)
    }

    fn lengths(entries: &[Bytes]) -> Vec<usize> {
        entries.iter().map(Bytes::len).collect()
    }

    /// Captures `bytes`, and returns the transactions that the buffer reports.
    fn push(buffer: &mut DoubleBuffer, bytes: &[u8]) -> Vec<(Option<Vec<u8>>, Offset)> {
        let mut reported = Vec::new();
        buffer.space().extend_from_slice(bytes);
        let report = |bytes: Option<&[u8]>, end| reported.push((bytes.map(<[u8]>::to_vec), end));
        buffer.filled(WallTime::from_ms(7), report).unwrap();
        reported
    }

    fn drain(buffer: &mut DoubleBuffer) -> Vec<Bytes> {
        std::iter::from_fn(|| buffer.next_cut())
            .map(|cut| cut.payload)
            .collect()
    }

    #[test]
    fn one_buffer_fills_while_the_other_is_in_flight() {
        let mut b = DoubleBuffer::new(Offset::new(100), Db::default(), BOUNDS);
        let ping = encoded("PING");
        assert_eq!(drain(&mut b).len(), 0);
        push(&mut b, &ping);
        assert_eq!(drain(&mut b).concat(), ping);
        push(&mut b, &ping);
        push(&mut b, &ping);
        assert_eq!(drain(&mut b).len(), 0, "the first is not committed");
        b.committed_to(Offset::new(100 + ping.len() as u64));
        assert_eq!(drain(&mut b), [ping.repeat(2)], "both as one entry");
        assert!(!b.is_drained());
        b.committed_to(b.captured());
        assert!(b.is_drained());
    }

    #[test]
    fn an_early_swap_sends_whole_transactions_before_the_commit() {
        let mut b = empty_buffer();
        let (ping, set) = (encoded("PING"), encoded("SET k v"));
        push(&mut b, &ping);
        assert_eq!(drain(&mut b).concat(), ping);
        push(&mut b, &[&set[..], &ping[..5]].concat());
        b.swap();
        assert_eq!(drain(&mut b).concat(), set);
        assert!(!b.can_swap(), "only part of a transaction is left");
        push(&mut b, &ping[5..]);
        b.committed_to(Offset::new(ping.len() as u64));
        assert_eq!(drain(&mut b).len(), 0, "the second entry is not committed");
    }

    #[test]
    fn part_of_a_small_transaction_waits_for_the_rest() {
        let mut b = empty_buffer();
        let (ping, set) = (encoded("PING"), encoded("SET k v"));
        push(&mut b, &[&ping[..], &set[..5]].concat());
        assert_eq!(drain(&mut b).concat(), ping);
        b.committed_to(Offset::new(ping.len() as u64));
        assert_eq!(drain(&mut b).len(), 0);
        assert!(b.is_drained(), "half a group is nothing to wait for");
        push(&mut b, &set[5..]);
        assert_eq!(drain(&mut b), [set]);
    }

    #[test]
    fn h03_large_transaction_is_sent_as_separate_fragments() {
        let mut b = empty_buffer();
        let (ping, big) = (encoded("PING"), command(&[b"SET", b"k", &[b'x'; 150]]));
        push(&mut b, &[&ping[..], &big[..100]].concat());
        let mut out = drain(&mut b);
        assert_eq!(lengths(&out), [ping.len(), 64], "before it is complete");
        push(&mut b, &[&big[100..], &ping[..]].concat());
        b.committed_to(Offset::new(ping.len() as u64 + 64));
        out.extend(drain(&mut b));
        let rest = big.len() - 128;
        assert_eq!(lengths(&out), [ping.len(), 64, 64, rest, ping.len()]);
        assert_eq!(out.concat(), [&ping[..], &big[..], &ping[..]].concat());
    }

    #[test]
    fn reading_has_a_hard_bound() {
        let mut b = empty_buffer();
        let ping = encoded("PING");
        let mut pushed = 0;
        while b.may_read() {
            push(&mut b, &ping);
            pushed += ping.len() as u64;
        }
        assert!((2000..2000 + ping.len() as u64).contains(&pushed));
        b.committed_to(Offset::new(pushed - 1999));
        assert!(b.may_read());
    }

    #[test]
    fn invalid_bytes_are_refused_and_earlier_transactions_stay() {
        let mut b = empty_buffer();
        let ping = encoded("PING");
        b.space().extend_from_slice(&[&ping[..], b"+OK\r\n"].concat());
        assert_eq!(
            b.filled(WallTime::default(), |_, _| {}),
            Err(StreamError::NotAnArray(b'+'))
        );
        assert_eq!(b.captured(), Offset::new(ping.len() as u64));
        assert_eq!(drain(&mut b), [ping]);
    }

    fn transaction() -> impl Strategy<Value = Vec<u8>> {
        let set = (0usize..200).prop_map(|n| command(&[b"SET", b"key", &vec![b'v'; n]]));
        let multi = prop::collection::vec(0usize..60, 1..6).prop_map(|sizes| {
            let mut out = encoded("MULTI");
            for n in sizes {
                out.extend(command(&[b"APPEND", b"key", &vec![b'm'; n]]));
            }
            out.extend(encoded("EXEC"));
            out
        });
        prop_oneof![3 => Just(encoded("PING")), 3 => set, 1 => multi]
    }

    /// Whether `payload`, which follows the bytes that `scanner` has seen, is whole transactions or a fragment of one.
    fn is_valid_entry(scanner: &mut StreamScanner, payload: &[u8]) -> bool {
        let began_inside = !scanner.at_boundary();
        let mut ends = Vec::new();
        scanner.scan(payload, |t| ends.push(t.end)).unwrap();
        match (began_inside, ends.as_slice()) {
            (_, []) => true,
            (true, [only]) => *only == payload.len(),
            (true, _) => false,
            (false, ends) => ends.last() == Some(&payload.len()),
        }
    }

    proptest! {
        #[test]
        fn entries_are_whole_transactions_or_fragments_however_the_stream_arrives(
            transactions in prop::collection::vec(transaction(), 1..40),
            cuts in prop::collection::vec(1usize..300, 1..40),
            commits in prop::collection::vec(0usize..4, 1..40),
            early_swaps in prop::collection::vec(any::<bool>(), 1..10),
        ) {
            let stream = transactions.concat();
            let mut b = empty_buffer();
            let (mut sent, mut unanswered) = (Vec::new(), VecDeque::new());
            let (mut at, mut round, mut scanner) = (0, 0, StreamScanner::default());
            let mut reported = Vec::new();
            while !(at == stream.len() && b.is_drained()) {
                let take = cuts[round % cuts.len()].min(stream.len() - at);
                reported.extend(push(&mut b, &stream[at..at + take]));
                at += take;
                if early_swaps[round % early_swaps.len()] {
                    b.swap();
                }
                while let Some(cut) = b.next_cut() {
                    prop_assert!((1..=BOUNDS.entry_max).contains(&cut.payload.len()));
                    prop_assert!(is_valid_entry(&mut scanner, &cut.payload));
                    sent.extend_from_slice(&cut.payload);
                    unanswered.push_back(Offset::new(sent.len() as u64));
                }
                let commit_count = if at == stream.len() { unanswered.len() } else { commits[round % commits.len()] };
                for end in unanswered.drain(..commit_count.min(unanswered.len())) {
                    b.committed_to(end);
                }
                round += 1;
            }
            prop_assert_eq!(sent, stream);
            let ends = transactions.iter().scan(0, |end, transaction| {
                *end += transaction.len() as u64;
                Some(Offset::new(*end))
            });
            prop_assert_eq!(reported.len(), transactions.len());
            for ((bytes, end), (transaction, want_end)) in reported.iter().zip(transactions.iter().zip(ends)) {
                prop_assert_eq!(*end, want_end);
                prop_assert!(bytes.as_ref().is_none_or(|bytes| bytes == transaction));
                prop_assert!(bytes.is_some() || transaction.len() > BOUNDS.entry_max, "only what was too large is not told");
            }
        }
    }

    #[cfg(feature = "planted-bugs")]
    #[test]
    fn catches_an_entry_that_holds_part_of_another_transaction() {
        let test = "session::capture::buffer::tests::part_of_a_small_transaction_waits_for_the_rest";
        redoubt_env::planted::assert_catches(test, "h03_part_of_a_group");
    }
}

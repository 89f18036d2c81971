//! Computes the offset, chain, transaction count and database at a point in the stream, by reading the journal's bytes. The *chain* is a
//! running checksum of the stream. The reading starts at the journal's start or at a *base*, which is an RDB snapshot that records these
//! values for its own offset.

use crate::config::JOURNAL_SILENCE_MAX;
use redoubt_client::{Client, Description, TailError, TailEvent, TailedEntry, Tailer};
use redoubt_env::{Elapsed, Env};
use redoubt_rdb::Summary;
use redoubt_resp::stream::{StreamError, StreamScanner};
use redoubt_types::{Base, BaseName, Chain, Db, Offset, ReplId, Txid, WallTime};

/// The state of the stream at an offset. The default is the journal's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamPosition {
    pub(crate) at: Offset,
    pub(crate) chain: Chain,
    pub(crate) transactions: u64,
    pub(crate) db: Db,
    /// The stream's time, by [`WallTime::followed_by`].
    pub(crate) captured: WallTime,
}

impl StreamPosition {
    /// Returns the position of `base`, or the journal's start if there is no base.
    pub(crate) fn at_base(base: Option<&Base>) -> Self {
        base.map_or_else(StreamPosition::default, |base| StreamPosition {
            at: base.at(),
            chain: base.chain,
            transactions: base.groups,
            db: base.db,
            captured: base.captured,
        })
    }

    /// Returns the manifest of a base at this position, whose RDB has `summary` and `checksum`.
    pub(crate) fn manifest(&self, replid: ReplId, summary: &Summary, checksum: u64) -> Base {
        let at = self.at;
        Base {
            name: BaseName { at, checksum },
            replid,
            chain: self.chain,
            groups: self.transactions,
            db: self.db,
            captured: self.captured,
            bytes: summary.bytes,
            rdb_version: summary.version,
            server: summary.server.clone().unwrap_or_default(),
            keys: summary.keys,
            digest: summary.digest.to_u128(),
        }
    }
}

/// Why a point in the stream can't be reached.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// No node can serve the stream.
    #[error("the journal can't be read: {0}")]
    Tail(#[from] TailError),
    /// The nodes were silent for too long.
    #[error("the journal nodes sent no data: {0}")]
    Silent(#[from] Elapsed),
    /// The bytes are not a replication stream.
    #[error("the journal's data is not a valid replication stream: {0}")]
    Stream(#[from] StreamError),
    /// The stream does not continue the base's chain.
    #[error(
        "the base and the editlogs don't match: the journal's chain (checksum) at offset {at} is {found}, but the base implies {expected}"
    )]
    Chain {
        /// The offset at which the chains were compared.
        at: Offset,
        /// The stream's chain.
        found: Chain,
        /// The base's chain, extended to `at`.
        expected: Chain,
    },
    /// No transaction ends at this offset.
    #[error("offset {0} is in the middle of a transaction, not at its end")]
    Within(Offset),
    /// The stream ends too early.
    #[error("the journal ends before offset {0}")]
    Short(Offset),
}

/// A point in the stream, as a user names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The tail that a quorum confirms.
    Tail,
    /// The last transaction that ends at or before this offset.
    Offset(Offset),
    /// The transaction with this txid.
    Txid(Txid),
    /// The point just before the first transaction that was captured after this time. If a clock has jumped back near that time,
    /// the search may refuse.
    Time(WallTime),
}

impl Moment {
    /// Whether a transaction is at or before this moment. The transaction ends at `end`, has the txid `transactions`, and was captured at
    /// `captured`.
    fn includes(self, end: Offset, transactions: u64, captured: WallTime) -> bool {
        match self {
            Moment::Tail => true,
            Moment::Offset(at) => end <= at,
            Moment::Txid(txid) => transactions <= txid.get(),
            Moment::Time(time) => captured <= time,
        }
    }

    /// Whether this moment is at or after `from`, so that a search can start there.
    pub(crate) fn is_at_or_after(self, from: &StreamPosition) -> bool {
        self.includes(from.at, from.transactions, from.captured)
    }
}

/// Follows the stream's entries from a known position, up to the last transaction at or before a moment.
pub(crate) struct PositionSearch {
    moment: Moment,
    tail: Offset,
    /// The position after the last whole transaction.
    position: StreamPosition,
    /// The end of the entries so far, which may lie inside a transaction, and the chain there.
    at: Offset,
    chain: Chain,
    scanner: StreamScanner,
    is_done: bool,
}

impl PositionSearch {
    /// Begins a search that stops at `tail`, at the latest.
    pub(crate) fn new(from: StreamPosition, moment: Moment, tail: Offset) -> Self {
        let is_at_moment = match moment {
            Moment::Offset(at) => at == from.at,
            Moment::Txid(txid) => txid.get() == from.transactions,
            Moment::Tail | Moment::Time(_) => false,
        };
        PositionSearch {
            moment,
            tail,
            position: from,
            at: from.at,
            chain: from.chain,
            scanner: StreamScanner::with_db(from.db),
            is_done: is_at_moment || from.at >= tail,
        }
    }

    /// Takes the next entry. It ignores an entry that it has seen before.
    ///
    /// # Errors
    /// When the entry does not continue the stream.
    pub(crate) fn add(&mut self, entry: &TailedEntry) -> Result<(), HistoryError> {
        if self.is_done || entry.start != self.at {
            return Ok(());
        }
        let (position, tail) = (&mut self.position, self.tail);
        let (captured, mut included) = (position.captured.followed_by(entry.captured), 0);
        self.scanner.scan(&entry.bytes, |transaction| {
            let (end, txid) = (
                entry.start.advance(transaction.end as u64),
                position.transactions + 1,
            );
            self.is_done |= end > tail || !self.moment.includes(end, txid, captured);
            if !self.is_done {
                (position.at, position.transactions, position.db) = (end, txid, transaction.db);
                included = transaction.end;
            }
        })?;
        let (included, rest) = entry.bytes.split_at(included);
        if !included.is_empty() {
            self.chain = self.chain.extend(included);
            (position.chain, position.captured) = (self.chain, captured);
        }
        self.chain = self.chain.extend(rest);
        self.at = self.at.advance(entry.bytes.len() as u64);
        self.is_done |= position.at >= tail;
        if self.chain != entry.chain_end {
            // The tailer has already verified the stream's chain, so the fault may be in the base's chain.
            return Err(HistoryError::Chain {
                at: self.at,
                found: entry.chain_end,
                expected: self.chain,
            });
        }
        Ok(())
    }

    /// Returns the position after the last whole transaction so far.
    pub(crate) fn position(&self) -> StreamPosition {
        self.position
    }

    /// Returns the position at the search's `tail`.
    ///
    /// # Errors
    /// When no transaction has ended there.
    pub(crate) fn position_at_tail(&self) -> Result<StreamPosition, HistoryError> {
        match self.position.at == self.tail {
            true => Ok(self.position),
            false => Err(HistoryError::Within(self.tail)),
        }
    }
}

/// Returns the stream's position at `at`, which is not before the tail of `journal`. It reads none of the stream between the base and that
/// tail. So the capture time is too early if a writer's clock has gone back in that part.
///
/// # Errors
/// When the stream can't be read, or no transaction ends at `at`.
pub(crate) async fn position_after_tail(
    env: &Env,
    client: &Client,
    journal: &Description,
    at: Offset,
) -> Result<StreamPosition, HistoryError> {
    let (tail, mut from) = (journal.position, StreamPosition::at_base(journal.base.as_ref()));
    if tail.tail > from.at {
        let mut last_byte = client.tail(Offset::new(tail.tail.get() - 1), true);
        let captured = next_entry(env, &mut last_byte, tail.tail).await?.captured;
        from = StreamPosition {
            at: tail.tail,
            chain: tail.tail_chain,
            transactions: tail.groups,
            db: tail.db,
            captured: from.captured.followed_by(captured),
        };
    }
    let position = find_position(env, client, from, Moment::Tail, at).await?;
    (position.at == at)
        .then_some(position)
        .ok_or(HistoryError::Within(at))
}

/// Reads the stream from `from`, and returns the state after the last transaction at or before `moment`. It stops at `tail`, which must be
/// committed.
///
/// # Errors
/// When the stream can't be read or does not continue `from`.
pub(crate) async fn find_position(
    env: &Env,
    client: &Client,
    from: StreamPosition,
    moment: Moment,
    tail: Offset,
) -> Result<StreamPosition, HistoryError> {
    let mut search = PositionSearch::new(from, moment, tail);
    // An archive may lack the stream after `from`, so read nothing that is not needed.
    let mut tailer = None;
    while !search.is_done {
        let tailer = tailer.get_or_insert_with(|| client.tail(from.at, true));
        search.add(&next_entry(env, tailer, tail).await?)?;
    }
    Ok(search.position)
}

/// Returns the next entry of a stream that must reach `goal`.
///
/// # Errors
/// When the stream can't be read, is silent for too long, or ends.
pub(crate) async fn next_entry(
    env: &Env,
    tailer: &mut Tailer,
    goal: Offset,
) -> Result<TailedEntry, HistoryError> {
    loop {
        match env.timeout(JOURNAL_SILENCE_MAX, tailer.next()).await?? {
            TailEvent::Entry(entry) => return Ok(entry),
            TailEvent::Lineage(_) | TailEvent::Mark { .. } => {}
            TailEvent::End => return Err(HistoryError::Short(goal)),
        }
    }
}

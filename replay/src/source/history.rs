//! Computes the offset, chain, transaction count and database at a point in the stream, by reading the journal's bytes. The *chain* is a
//! running checksum of the stream. The reading starts at the journal's start or at a *base*, which is an RDB snapshot that records these
//! values for its own offset.

use crate::config::JOURNAL_SILENCE_MAX;
use redoubt_client::{Client, TailError, TailEvent};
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
    /// The latest capture time of any earlier entry.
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
            digest: u128::from_be_bytes(summary.digest.to_bytes()),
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
    /// The point just before the first transaction that was captured after this time. Capture times come from the writers' wall clocks. If
    /// a clock went back, an entry gets the latest capture time of the entries before it.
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

/// Reads the stream from `from` to `goal`, and returns the state at `goal`.
///
/// # Errors
/// When the stream can't be read or does not continue `from`, or no transaction ends at `goal`.
pub(crate) async fn position_at(
    env: &Env,
    client: &Client,
    from: StreamPosition,
    goal: Offset,
) -> Result<StreamPosition, HistoryError> {
    let found = find_position(env, client, from, Moment::Offset(goal), goal).await?;
    if found.at == goal {
        Ok(found)
    } else {
        Err(HistoryError::Within(goal))
    }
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
    // An archive may lack the stream after `from`, so read nothing that is not needed.
    let is_at_moment = match moment {
        Moment::Offset(at) => at == from.at,
        Moment::Txid(txid) => txid.get() == from.transactions,
        Moment::Tail | Moment::Time(_) => false,
    };
    if is_at_moment || from.at >= tail {
        return Ok(from);
    }
    // `position` is the position after the last whole transaction. `chain` and `at` also cover the bytes of an unfinished transaction.
    let (mut position, mut chain, mut at) = (from, from.chain, from.at);
    let mut scanner = StreamScanner::with_db(from.db);
    let mut tailer = client.tail(from.at, true);
    loop {
        let entry = match env.timeout(JOURNAL_SILENCE_MAX, tailer.next()).await?? {
            TailEvent::Entry(entry) => entry,
            TailEvent::Lineage(_) | TailEvent::Mark { .. } => continue,
            TailEvent::End => return Err(HistoryError::Short(tail)),
        };
        let captured = position.captured.max(entry.captured);
        let (mut transactions, mut is_past_moment, mut from) = (position.transactions, false, 0);
        scanner.scan(&entry.bytes, |transaction| {
            let end = entry.start.advance(transaction.end as u64);
            transactions += 1;
            is_past_moment |= end > tail || !moment.includes(end, transactions, captured);
            if !is_past_moment {
                chain = chain.extend(&entry.bytes[from..transaction.end]);
                from = transaction.end;
                position = StreamPosition {
                    at: end,
                    chain,
                    transactions,
                    db: transaction.db,
                    captured,
                };
            }
        })?;
        if is_past_moment {
            return Ok(position);
        }
        chain = chain.extend(&entry.bytes[from..]);
        at = at.advance(entry.bytes.len() as u64);
        if chain != entry.chain_end {
            // The tailer has already verified the stream's chain, so the fault may be in the base's chain.
            return Err(HistoryError::Chain {
                at,
                found: entry.chain_end,
                expected: chain,
            });
        }
        if position.at >= tail {
            return Ok(position);
        }
    }
}

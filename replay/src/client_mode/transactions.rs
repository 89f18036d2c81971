//! Splits the journal's entries into transactions. The resulting transactions don't depend on where the entries begin and end.
//!
//! This module also checks that the entries continue the history that the target server has applied. The target's position includes a
//! chain, which is a running checksum. The module extends that chain with the bytes of each entry. The result must equal the journal's
//! chain at the end of that entry. This module does no I/O.

use super::position::Place;
use bytes::{Bytes, BytesMut};
use redoubt_resp::stream::{StreamError, StreamScanner, TransactionEnd};
use redoubt_types::{Chain, Db, Offset, WallTime};
use std::collections::VecDeque;

/// The maximum size of a transaction. There is a limit because a whole transaction must fit in memory. The value is the default
/// `client-query-buffer-limit` of a stock server.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 1 << 30;

/// Why the journal's bytes can't be applied at the target's position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError {
    /// The journal's history differs from the history that was applied.
    #[error(
        "the target holds writes that differ from this journal's: the chain (the stream's checksum) before {at} is {journal} in the \
         journal, and {known} in the target"
    )]
    OtherHistory {
        /// The offset at which the chains were compared.
        at: Offset,
        /// The journal's chain.
        journal: Chain,
        /// The position's chain, extended to `at`.
        known: Chain,
    },
    /// Bytes are missing or repeated.
    #[error("a bug: the journal sent bytes from offset {start}, but the target needs offset {at} next")]
    Gap {
        /// The start of the received bytes.
        start: Offset,
        /// The expected start.
        at: Offset,
    },
    /// The bytes are not a replication stream.
    #[error("the journal's stream after offset {at} can't be parsed: {error}")]
    Stream {
        /// The last transaction boundary.
        at: Offset,
        /// A description of the fault.
        error: StreamError,
    },
    /// A transaction is too large to be applied at once.
    #[error("the transaction at offset {0} has more than {TRANSACTION_BYTES_MAX} bytes, client mode's limit")]
    TooLarge(Offset),
}

/// One transaction: a single command, or one MULTI … EXEC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transaction {
    pub(crate) bytes: Bytes,
    /// The database that is selected before the transaction.
    pub(crate) db: Db,
    /// The position after the transaction.
    pub(crate) end: Place,
    /// When the master's proxy captured it.
    pub(crate) captured: WallTime,
}

/// Collects the bytes that are read from the journal, and queues each transaction once it is complete.
#[derive(Debug)]
pub(crate) struct TransactionSplitter {
    scanner: StreamScanner,
    /// The end of the last whole transaction.
    end: Place,
    /// The bytes of an incomplete transaction.
    unfinished: BytesMut,
    /// The chain at the end of `unfinished`.
    chain: Chain,
    ready: VecDeque<Transaction>,
}

impl TransactionSplitter {
    /// Starts at `place`.
    pub(crate) fn new(place: Place) -> Self {
        TransactionSplitter {
            scanner: StreamScanner::with_db(place.db),
            unfinished: BytesMut::new(),
            chain: place.chain,
            end: place,
            ready: VecDeque::new(),
        }
    }

    /// Adds the bytes of one entry. `chain_end` is the journal's chain at the end of that entry.
    ///
    /// # Errors
    /// When the bytes don't continue the stream or can't be parsed, or a transaction is too large. The error is final. The queued
    /// transactions are still valid, unless the error is `OtherHistory`.
    pub(crate) fn push(
        &mut self,
        start: Offset,
        bytes: &Bytes,
        chain_end: Chain,
        captured: WallTime,
    ) -> Result<(), TransactionError> {
        let at = self.end.offset.advance(self.unfinished.len() as u64);
        if start != at {
            return Err(TransactionError::Gap { start, at });
        }
        let known = self.chain.extend(bytes);
        if known != chain_end {
            let at = start.advance(bytes.len() as u64);
            return Err(TransactionError::OtherHistory {
                at,
                journal: chain_end,
                known,
            });
        }
        let mut ends: Vec<TransactionEnd> = Vec::new();
        let scanned = self.scanner.scan(bytes, |end| ends.push(end));
        let mut from = 0;
        for TransactionEnd { end, db } in ends {
            let transaction = if self.unfinished.is_empty() {
                bytes.slice(from..end)
            } else {
                let mut whole = std::mem::take(&mut self.unfinished);
                whole.extend_from_slice(&bytes[from..end]);
                whole.freeze()
            };
            let end_place = Place {
                offset: self.end.offset.advance(transaction.len() as u64),
                chain: self.chain.extend(&bytes[from..end]),
                db,
            };
            let before = std::mem::replace(&mut self.end, end_place);
            self.chain = self.end.chain;
            self.ready.push_back(Transaction {
                bytes: transaction,
                db: before.db,
                end: self.end.clone(),
                captured,
            });
            from = end;
        }
        self.chain = known;
        self.unfinished.extend_from_slice(&bytes[from..]);
        scanned.map_err(|error| TransactionError::Stream {
            at: self.end.offset,
            error,
        })?;
        if self.unfinished.len() > TRANSACTION_BYTES_MAX {
            return Err(TransactionError::TooLarge(self.end.offset));
        }
        Ok(())
    }

    /// Checks a mark. A mark is a message from the journal that says that its chain at the offset `tail` is `chain`.
    ///
    /// # Errors
    /// [`TransactionError::OtherHistory`] when the chains differ.
    pub(crate) fn check_mark(&self, tail: Offset, chain: Chain) -> Result<(), TransactionError> {
        if self.unfinished.is_empty() && tail == self.end.offset && chain != self.end.chain {
            return Err(TransactionError::OtherHistory {
                at: tail,
                journal: chain,
                known: self.end.chain,
            });
        }
        Ok(())
    }

    /// Returns the next transaction without removing it.
    pub(crate) fn next(&self) -> Option<&Transaction> {
        self.ready.front()
    }

    /// Removes the next transaction.
    pub(crate) fn pop(&mut self) {
        self.ready.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use redoubt_resp::stream::encode_command;

    fn stream(commands: &[&str]) -> Bytes {
        let mut out = BytesMut::new();
        for command in commands {
            let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            encode_command(&args, &mut out);
        }
        out.freeze()
    }

    fn drain_all(splitter: &mut TransactionSplitter) -> Vec<Transaction> {
        std::iter::from_fn(|| {
            let transaction = splitter.next().cloned();
            splitter.pop();
            transaction
        })
        .collect()
    }

    #[test]
    fn the_chain_reveals_a_different_history() {
        let bytes = stream(&["SELECT 0", "SET k v"]);
        let mut splitter = TransactionSplitter::new(Place {
            chain: Chain::from_u64(1),
            ..Place::default()
        });
        let pushed = splitter.push(
            Offset::ZERO,
            &bytes,
            Chain::EMPTY.extend(&bytes),
            WallTime::default(),
        );
        assert!(matches!(pushed, Err(TransactionError::OtherHistory { .. })));
        assert_eq!(splitter.next(), None);
        assert!(splitter.check_mark(Offset::ZERO, Chain::EMPTY).is_err());
        let mut splitter = TransactionSplitter::new(Place::default());
        assert!(splitter.check_mark(Offset::ZERO, Chain::EMPTY).is_ok());
        let pushed = splitter.push(Offset::new(1), &bytes, Chain::EMPTY, WallTime::default());
        assert!(matches!(pushed, Err(TransactionError::Gap { .. })));
    }

    proptest! {
        #[test]
        fn transactions_do_not_depend_on_entry_boundaries(cuts in prop::collection::vec(1usize..40, 0..30)) {
            let bytes = stream(&["SELECT 3", "SET k v", "MULTI", "SELECT 2", "INCR n", "EXEC", "PING", "DEL k"]);
            let mut whole = TransactionSplitter::new(Place::default());
            whole.push(Offset::ZERO, &bytes, Chain::EMPTY.extend(&bytes), WallTime::default()).unwrap();
            let expected = drain_all(&mut whole);
            prop_assert_eq!(expected.len(), 5);
            prop_assert_eq!(expected.iter().map(|g| g.db.get()).collect::<Vec<_>>(), vec![0, 3, 3, 2, 2]);
            let mut splitter = TransactionSplitter::new(Place::default());
            let (mut at, mut cuts) = (0, cuts.into_iter());
            while at < bytes.len() {
                let end = (at + cuts.next().unwrap_or(bytes.len())).min(bytes.len());
                let piece = bytes.slice(at..end);
                let chain = Chain::EMPTY.extend(&bytes[..end]);
                splitter.push(Offset::new(at as u64), &piece, chain, WallTime::default()).unwrap();
                at = end;
            }
            let found = drain_all(&mut splitter);
            for transaction in &found {
                prop_assert_eq!(transaction.end.chain, Chain::EMPTY.extend(&bytes[..transaction.end.offset.get() as usize]));
            }
            prop_assert_eq!(found, expected);
        }
    }
}

//! Gathers entries from the journal into the archive's next object.
//!
//! This module computes each entry's txid, database and transaction count from the bytes, starting at a known position. It can't use the
//! journal's values, because those values describe whole entries. The first entry may not be whole: archiving can start at a base, and the
//! offset of a base can lie inside an entry. The computed chain must equal the journal's chain.
//!
//! This module does no I/O.

use crate::format;
use crate::span::Place;
use bytes::{Bytes, BytesMut};
use redoubt_client::TailedEntry;
use redoubt_proto::v1;
use redoubt_resp::stream::{StreamError, StreamScanner};
use redoubt_types::{Chain, Offset, WallTime, payload_crc};

/// Why an entry can't be archived.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GatherError {
    /// The entry does not start where the previous entry ended.
    #[error("bug: the journal sent an entry at offset {found}, but the archive needs offset {expected}")]
    NotContiguous {
        /// The start of this entry.
        found: Offset,
        /// The end of the previous entry.
        expected: Offset,
    },
    /// The journal's history differs from the archive's.
    #[error(
        "the archive holds another history: at offset {at} the journal has the chain (checksum) {journal}, and the archive has \
         {archive}"
    )]
    Forked {
        /// The offset at which the chains were compared.
        at: Offset,
        /// The journal's chain.
        journal: Chain,
        /// The archive's chain, extended by the entry.
        archive: Chain,
    },
    /// The bytes are not a replication stream.
    #[error("the journal's stream can't be parsed: {0}")]
    Stream(#[from] StreamError),
}

/// The entries gathered so far for the next object.
#[derive(Debug)]
pub(crate) struct SpanBuilder {
    pub(crate) start: Place,
    /// The end of the last entry. It is a transaction boundary only if [`SpanBuilder::ends_at_boundary`].
    pub(crate) end: Place,
    scanner: StreamScanner,
    /// The latest capture time of any entry.
    pub(crate) captured: WallTime,
    entries: BytesMut,
    /// The start of the first entry that is still in `entries`.
    held_from: Offset,
}

impl SpanBuilder {
    /// Starts an empty object at `start`. `captured` is the latest capture time of all earlier entries.
    pub(crate) fn new(start: Place, captured: WallTime) -> Self {
        SpanBuilder {
            start,
            end: start,
            scanner: StreamScanner::with_db(start.db),
            captured,
            entries: BytesMut::new(),
            held_from: start.at,
        }
    }

    /// Returns the number of stream bytes gathered so far.
    pub(crate) fn bytes(&self) -> usize {
        self.end.at.since(self.start.at).unwrap_or(0) as usize
    }

    /// Whether some bytes are gathered and they end at a transaction boundary.
    pub(crate) fn ends_at_boundary(&self) -> bool {
        self.bytes() > 0 && self.scanner.at_boundary()
    }

    /// Whether the held entries have reached `bytes_max` in the middle of a transaction. The caller must then write these entries to a
    /// separate object, which is called a *piece*.
    pub(crate) fn overflows(&self, bytes_max: usize) -> bool {
        self.entries.len() >= bytes_max && !self.scanner.at_boundary()
    }

    /// Removes the held entries, and returns their start and their encoding for [`format::seal_piece`]. Gathering continues after them.
    pub(crate) fn take_piece(&mut self) -> (Offset, Bytes) {
        let from = std::mem::replace(&mut self.held_from, self.end.at);
        (from, std::mem::take(&mut self.entries).freeze())
    }

    /// Adds the next entry, but no byte from offset `until` on.
    ///
    /// # Errors
    /// When the entry does not continue the stream or can't be parsed. Everything gathered must then be discarded.
    pub(crate) fn push_until(
        &mut self,
        entry: &TailedEntry,
        until: Option<Offset>,
    ) -> Result<(), GatherError> {
        let before = self.end;
        if entry.start != before.at {
            return Err(GatherError::NotContiguous {
                found: entry.start,
                expected: before.at,
            });
        }
        let entry_end = before.at.advance(entry.bytes.len() as u64);
        let at = until.map_or(entry_end, |until| until.clamp(before.at, entry_end));
        let bytes = entry.bytes.slice(..at.since(before.at).unwrap_or(0) as usize);
        let chain = before.chain.extend(&bytes);
        let entry_chain = chain.extend(&entry.bytes[bytes.len()..]);
        if entry_chain != entry.chain_end {
            return Err(GatherError::Forked {
                at: entry_end,
                journal: entry.chain_end,
                archive: entry_chain,
            });
        }
        let (db, at_transaction_start) = (self.scanner.db(), self.scanner.at_boundary());
        let mut transactions = 0;
        self.scanner.scan(&bytes, |_| transactions += 1)?;
        self.end = Place {
            at,
            chain,
            groups: before.groups + u64::from(transactions),
            db: self.scanner.db(),
        };
        self.captured = self.captured.followed_by(entry.captured);
        let entry = v1::TailEntry {
            entry: Some(v1::Entry {
                epoch: entry.epoch.get(),
                replid: entry.replid.to_string(),
                start: entry.start.get(),
                chain: before.chain.get(),
                payload_crc: payload_crc(&bytes),
                payload: bytes,
                captured_wall_ms: entry.captured.ms(),
            }),
            first_txid: before.groups + 1,
            groups: transactions,
            db: db.get(),
            at_group_start: at_transaction_start,
        };
        format::put_entry(&entry, &mut self.entries);
        Ok(())
    }

    /// Finishes the object, which must end at a transaction boundary. Returns the entries, encoded for [`format::seal_span`], without those
    /// that `take_piece` has already removed.
    pub(crate) fn finish(self) -> Bytes {
        debug_assert!(self.ends_at_boundary(), "an object ends between two transactions");
        self.entries.freeze()
    }
}

//! Holds a server's place in the replication stream: its replids, its offset and its backlog.

use bytes::Bytes;
use redoubt_types::ReplId;
use std::collections::VecDeque;

/// Redis frees its backlog in blocks of this size, so the backlog keeps at least this many bytes.
const BACKLOG_BYTES_MIN: u64 = 16 * 1024;

#[derive(Debug)]
pub(super) struct History {
    pub(super) replid: ReplId,
    /// The previous replid, and the offset at which it ended. INFO shows that offset plus 1.
    pub(super) previous: Option<(ReplId, u64)>,
    /// The number of bytes in the stream. It grows only while there is a backlog.
    pub(super) offset: u64,
    /// The database that a master's stream has selected. With `None`, the next effect begins with a `SELECT`.
    pub(super) selected_db: Option<u32>,
    pub(super) no_replicas_since_s: i64,
    backlog: Option<Backlog>,
}

/// The newest bytes of the stream.
#[derive(Debug, Default)]
struct Backlog {
    pieces: VecDeque<Bytes>,
    bytes: u64,
}

impl History {
    pub(super) fn new(replid: ReplId) -> Self {
        History {
            replid,
            previous: None,
            offset: 0,
            selected_db: None,
            no_replicas_since_s: 0,
            backlog: None,
        }
    }

    /// Continues the same stream under a new replid (`shiftReplicationId`).
    pub(super) fn continue_as(&mut self, replid: ReplId) {
        self.previous = Some((self.replid, self.offset));
        self.replid = replid;
    }

    /// Begins a history that no replica can continue. The offset stays.
    pub(super) fn restart_as(&mut self, replid: ReplId) {
        (self.replid, self.previous, self.backlog) = (replid, None, None);
    }

    pub(super) fn keep_backlog(&mut self) {
        self.backlog.get_or_insert_default();
    }

    pub(super) fn free_backlog(&mut self) {
        self.backlog = None;
    }

    pub(super) fn has_backlog(&self) -> bool {
        self.backlog.is_some()
    }

    pub(super) fn backlog_bytes(&self) -> Option<u64> {
        Some(self.backlog.as_ref()?.bytes)
    }

    /// Appends to the stream. Like Redis, the backlog keeps somewhat more than `size` bytes.
    pub(super) fn append(&mut self, bytes: Bytes, size: u64) {
        let Some(backlog) = &mut self.backlog else {
            return;
        };
        self.offset += bytes.len() as u64;
        backlog.bytes += bytes.len() as u64;
        backlog.pieces.push_back(bytes);
        while let Some(oldest) = backlog.pieces.front().map(|piece| piece.len() as u64)
            && backlog.bytes - oldest > size.max(BACKLOG_BYTES_MIN)
        {
            backlog.bytes -= oldest;
            backlog.pieces.pop_front();
        }
    }

    /// Returns the missing bytes for a replica that holds the stream of `replid` up to `held`. Returns `None` if the replica needs a full
    /// sync.
    pub(super) fn after(&self, replid: ReplId, held: u64) -> Option<Vec<u8>> {
        let is_previous = self
            .previous
            .is_some_and(|(previous, end)| previous == replid && held <= end);
        let backlog = self
            .backlog
            .as_ref()
            .filter(|_| replid == self.replid || is_previous)?;
        let mut skip = backlog.bytes.checked_sub(self.offset.checked_sub(held)?)? as usize;
        let mut missing = Vec::new();
        for piece in &backlog.pieces {
            missing.extend_from_slice(piece.get(skip..).unwrap_or_default());
            skip = skip.saturating_sub(piece.len());
        }
        Some(missing)
    }
}

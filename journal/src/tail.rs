//! Streams the journal to readers, from any node.
//!
//! A reader gets only the records that the journal has admitted, and only those of complete transactions. It gets them in order and in
//! their stored form. Each record's checksum is verified when the record is read. The reader also gets each change of lineage (a new
//! replid), at the offset where the change happened. If a record is damaged on this node, the read is refused and the reader tries another
//! node.
//!
//! This module does no network I/O. It only yields events.

pub(crate) mod lanes;

use crate::admission::{AppendEntry, Command, IndexEntry, LogEntry, Seek};
use crate::budget::{Account, BufferCharge};
use crate::copy::JournalCopy;
use crate::raft::ProposeError;
use crate::storage::{ReadError, RecordKind};
use futures_util::FutureExt;
use redoubt_types::limits::TAIL_MARK_EVERY;
use redoubt_types::{BootTime, Chain, Lineage, LineageStep, Offset};
use std::collections::VecDeque;
use std::sync::Arc;

/// The number of bytes of records that one read fetches.
const READ_BYTES: usize = 1024 * 1024;
/// The number of index entries that are read at a time.
const READ_ENTRIES: usize = 1024;
/// Reads become smaller by this factor while more than half of the readers' memory budget is in use.
const TIGHT_DIVISOR: usize = 16;

/// An event for a reader.
#[derive(Debug)]
pub enum TailEvent {
    /// An admitted entry.
    Entry(IndexEntry, AppendEntry),
    /// A new replid. This event comes after all entries that lie before the offset of the change.
    Lineage(LineageStep),
    /// All entries up to this tail have been sent.
    Mark(Offset, Chain),
    /// The reader has reached the confirmed tail, and did not ask to follow new entries.
    End,
}

/// The reason why a reader's stream can't begin or continue.
#[derive(Debug, thiserror::Error)]
pub enum TailError {
    /// No quorum confirmed that the offset exists.
    #[error(transparent)]
    NotReady(#[from] ProposeError),
    /// The offset lies beyond the confirmed tail.
    #[error("offset {from} lies beyond the tail: a quorum confirmed that the journal ends at {tail}")]
    BeyondEnd {
        /// The offset asked for.
        from: Offset,
        /// The confirmed tail.
        tail: Offset,
    },
    /// The offset lies before the first editlog.
    #[error("offset {from} lies before the first editlog, which begins at {beginning}")]
    BeforeBeginning {
        /// The offset that the reader asked for or has reached.
        from: Offset,
        /// The offset at which this node's log begins.
        beginning: Offset,
    },
    /// A record can't be read here.
    #[error("this node's copy can't be read at offset {at}: {source}")]
    Damaged {
        /// Offset of the record.
        at: Offset,
        /// The cause.
        source: ReadError,
    },
    /// A record does not match the index.
    #[error("damage or a bug: this node's editlog does not match its index at offset {at}: {what}")]
    Confused {
        /// Offset of the record.
        at: Offset,
        /// A description of the record.
        what: String,
    },
}

impl TailError {
    /// Whether the error shows damage on this node's disk.
    pub fn is_damage(&self) -> bool {
        match self {
            TailError::Damaged { source, .. } => matches!(source, ReadError::Damaged { .. }),
            TailError::Confused { .. } => true,
            TailError::NotReady(_) | TailError::BeyondEnd { .. } | TailError::BeforeBeginning { .. } => false,
        }
    }
}

/// One reader's position.
pub struct Cursor {
    copy: Arc<JournalCopy>,
    /// The position of the next read.
    seek: Seek,
    at: Offset,
    lineage_steps_sent: usize,
    /// Changes when a mirror's stream is reset. The reader must then ask again (R5).
    stream_index: u64,
    /// The offset at which the stream ends, or `None` if the reader follows new entries.
    until: Option<Offset>,
    ready: VecDeque<(IndexEntry, AppendEntry)>,
    account: Option<Arc<Account>>,
    /// The memory of `ready`, as charged to the readers' budget.
    read_ahead: Option<BufferCharge>,
    /// The tail in the last `Mark` event, and the time when the next mark is due.
    last_mark: Option<(Offset, BootTime)>,
}

impl Cursor {
    /// Opens a cursor at the entry that holds the byte after `from`. Also returns the current lineage and tail.
    ///
    /// # Errors
    /// When `from` is before the log's beginning or beyond the tail, or a needed confirmation fails. A restarted node may be behind, so it
    /// reports an offset as beyond the tail only after a quorum has confirmed that tail (H8).
    pub async fn open(
        copy: Arc<JournalCopy>,
        from: Offset,
        follow: bool,
    ) -> Result<(Self, Lineage, Offset), TailError> {
        let stream_index = copy.state().stream_index();
        let mut tail = copy.state().admission.position().tail;
        if from > tail || !follow {
            copy.confirm().await?;
            tail = copy.state().admission.position().tail;
        }
        if from > tail {
            return Err(TailError::BeyondEnd { from, tail });
        }
        let beginning = copy.state().beginning();
        if from < beginning {
            return Err(TailError::BeforeBeginning { from, beginning });
        }
        let lineage = copy.state().admission.lineage().cloned();
        let lineage = lineage.ok_or(ProposeError::NotBootstrapped)?;
        let cursor = Cursor {
            copy,
            seek: Seek::Offset(from),
            at: from,
            lineage_steps_sent: lineage.len(),
            stream_index,
            until: if follow { None } else { Some(tail) },
            ready: VecDeque::new(),
            account: None,
            read_ahead: None,
            last_mark: None,
        };
        Ok((cursor, lineage, tail))
    }

    /// Charges the records that this cursor reads ahead to `account`.
    pub(crate) fn charged_to(self, account: Arc<Account>) -> Self {
        Cursor {
            account: Some(account),
            ..self
        }
    }

    /// Returns the next event. While nothing is new, it repeats the last mark every [`TAIL_MARK_EVERY`].
    ///
    /// # Errors
    /// When a record can't be read or was trimmed, the readers' budget is used up, or the node ends.
    pub async fn next(&mut self) -> Result<TailEvent, TailError> {
        let mut progress = self.copy.progress();
        loop {
            progress.mark_unchanged();
            self.check_stream()?;
            if let Some(step) = self.next_lineage_step() {
                return Ok(TailEvent::Lineage(step));
            }
            if let Some((index, entry)) = self.ready.pop_front() {
                self.at = entry.end();
                if self.ready.is_empty() {
                    // Free the buffer, so that an idle reader holds no memory.
                    (self.ready, self.read_ahead) = (VecDeque::new(), None);
                }
                return Ok(TailEvent::Entry(index, entry));
            }
            if self.until.is_some_and(|until| self.at >= until) {
                return Ok(TailEvent::End);
            }
            let filled = self.fill().await;
            self.check_stream()?;
            if filled? {
                continue;
            }
            let position = self.copy.state().admission.position();
            let (tail, chain) = (position.tail, position.tail_chain);
            let now = self.copy.env().now();
            if self.at >= tail && self.last_mark.is_none_or(|(at, due)| at != tail || now >= due) {
                self.last_mark = Some((tail, now.plus(TAIL_MARK_EVERY)));
                return Ok(TailEvent::Mark(tail, chain));
            }
            // A lease renewal also wakes this loop without moving the tail, so keep the next mark's original deadline.
            let wait = self.last_mark.map_or(TAIL_MARK_EVERY, |(_, due)| due.since(now));
            let changed = self.copy.env().timeout(wait, progress.changed()).await;
            if changed.is_ok_and(|alive| alive.is_err()) {
                return Err(ProposeError::NotReady("the node is shutting down".into()).into());
            }
        }
    }

    fn check_stream(&self) -> Result<(), ProposeError> {
        match self.copy.state().stream_index() == self.stream_index {
            true => Ok(()),
            false => Err(ProposeError::NotReady(
                "the mirror has begun again at a base of its source".into(),
            )),
        }
    }

    /// Returns the next unsent lineage step, if all entries before it have been sent.
    fn next_lineage_step(&mut self) -> Option<LineageStep> {
        let state = self.copy.state();
        let step = *state.admission.lineage()?.steps().nth(self.lineage_steps_sent)?;
        let next = self
            .ready
            .front()
            .map_or(self.at, |(index, _)| index.start.max(self.at));
        if next < step.from {
            return None;
        }
        self.lineage_steps_sent += 1;
        Some(step)
    }

    /// Reads more entries. Returns `false` if there are none.
    async fn fill(&mut self) -> Result<bool, TailError> {
        // The reader may have waited at the start of an empty journal. If `redoubt adopt` has filled the journal in the meantime, the
        // journal now begins at a later offset.
        let (beginning, _) = self.copy.state().admission.begins();
        if self.at < beginning {
            let from = self.at;
            return Err(TailError::BeforeBeginning { from, beginning });
        }
        let mut read = self.read_next_entries().await;
        if let Some(seek) = seek_after_trim(self.seek, self.at, &read) {
            self.seek = seek;
            read = self.read_next_entries().await;
        }
        // A reader may be so slow that the records it needs next have been trimmed from the log.
        let (from, beginning) = (self.at, self.copy.state().beginning());
        if from < beginning && is_not_found(&read) {
            return Err(TailError::BeforeBeginning { from, beginning });
        }
        read
    }

    /// Reads the index. A page of it is built under a lock, and nothing polls the cursor of a stalled reader. So a task of its own does that,
    /// or the stalled reader would stop all others.
    async fn read_index(
        &self,
        entries_max: usize,
    ) -> Result<Result<Vec<IndexEntry>, ReadError>, ProposeError> {
        let (copy, seek) = (self.copy.clone(), self.seek);
        let mut reading = Box::pin(async move { copy.index(seek, entries_max).await });
        if let Some(read) = (&mut reading).now_or_never() {
            return Ok(read);
        }
        let read = self.copy.env().spawn(reading).await;
        read.ok_or_else(|| ProposeError::NotReady("the node is shutting down".into()))
    }

    async fn read_next_entries(&mut self) -> Result<bool, TailError> {
        let is_tight = self.account.as_deref().is_some_and(Account::is_half_used);
        let divisor = if is_tight { TIGHT_DIVISOR } else { 1 };
        let index_entries = self.read_index(READ_ENTRIES / divisor).await?;
        let index_entries = index_entries.map_err(|source| TailError::Damaged { at: self.at, source })?;
        let (Some(first), Some(last)) = (index_entries.first(), index_entries.last()) else {
            return Ok(false);
        };
        let tail = self.copy.state().admission.position().tail;
        let bytes_to_tail = tail.get().saturating_sub(first.start.get());
        let bytes_max = READ_BYTES / divisor;
        let expected = bytes_to_tail.min(bytes_max as u64) as usize;
        let reservation = self.account.as_ref().map(|a| a.reserve(expected)).transpose();
        let reservation = reservation.map_err(|e| ProposeError::NotReady(e.to_string()))?;
        let (start, end) = (first.log_index, last.log_index + 1);
        let records = self.copy.records(start, end, bytes_max as u64).await;
        drop(reservation);
        let records = records.map_err(|source| TailError::Damaged {
            at: first.start,
            source,
        })?;
        let record_bytes: usize = records.iter().map(|record| record.payload.len()).sum();
        let mut index_entries = index_entries.into_iter().peekable();
        for record in records {
            let Some(index) = index_entries.next_if(|index| index.log_index == record.id.index) else {
                continue;
            };
            let index_mismatch = |what: String| TailError::Confused {
                at: index.start,
                what,
            };
            if record.kind != RecordKind::Normal {
                return Err(index_mismatch(
                    "the record there is not part of the replication stream".into(),
                ));
            }
            match LogEntry::decode_as_command(&record.payload) {
                Ok(Command::Append(entry)) if entry.start == index.start => {
                    self.ready.push_back((index, entry))
                }
                Ok(other) => return Err(index_mismatch(format!("{other:?}"))),
                Err(e) => return Err(index_mismatch(e.to_string())),
            }
            self.seek = Seek::Log(record.id.index + 1);
        }
        let bytes = record_bytes + self.ready.capacity() * size_of::<(IndexEntry, AppendEntry)>();
        let account = self.account.as_ref().filter(|_| !self.ready.is_empty());
        self.read_ahead = account.map(|account| account.hold(bytes));
        Ok(!self.ready.is_empty())
    }
}

/// Returns the position from which to repeat `read`, if a trim has removed the log index that the reader was waiting at.
///
/// Such a trim does not always remove bytes that the reader still needs. For example, the reader's last entry is record 68, and only lease
/// renewals follow. A trim up to record 90 then removes record 69, although the journal still begins at the reader's offset.
fn seek_after_trim(seek: Seek, at: Offset, read: &Result<bool, TailError>) -> Option<Seek> {
    (matches!(seek, Seek::Log(_)) && is_not_found(read)).then_some(Seek::Offset(at))
}

fn is_not_found(read: &Result<bool, TailError>) -> bool {
    matches!(read, Err(TailError::Damaged { source, .. }) if matches!(source, ReadError::NotFound { .. }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_reader_seeks_by_offset_after_a_trim() {
        let at = Offset::new(16_620);
        let failed = |source| Err(TailError::Damaged { at, source });
        let trimmed = failed(ReadError::NotFound { index: 69 });
        assert_eq!(
            seek_after_trim(Seek::Log(69), at, &trimmed),
            Some(Seek::Offset(at))
        );
        assert_eq!(seek_after_trim(Seek::Offset(at), at, &trimmed), None);
        let damaged = failed(ReadError::Damaged { index: 69 });
        assert_eq!(seek_after_trim(Seek::Log(69), at, &damaged), None);
    }
}

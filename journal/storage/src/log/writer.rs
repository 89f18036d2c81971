//! Appends to the log. The writer encodes records and writes them in batches. When an editlog (a file of the log) is full, the writer
//! *rolls*: it continues in a new editlog.
//!
//! The writer keeps two rules: no byte of a record is written twice, and no batch begins before the previous one is synced. Each header
//! states the position up to which the log is durable. That position is correct only if the writer keeps these two rules.

mod early_roll;

pub(crate) use early_roll::RollRule;

use super::sync_latency::{SlotTimer, SyncTimes};
use crate::files::editlog;
use crate::files::index::EditlogChanges;
use crate::files::log_end::{EndFile, Witness};
use crate::files::metadata::Metadata;
use crate::files::page_cache::CachedRanges;
use crate::files::spares::{Space, Spare};
use crate::files::summary::{self, Summary};
use crate::mutex::lock;
use crate::record::batch::Batch;
use crate::record::error::{Failure, OpenError};
use crate::record::format::{
    EDITLOG_HEADER_BYTES, EditlogHeader, Follows, Kind, Position, RECORD_HEADER_BYTES, RecordHeader,
    checksum, record_span,
};
use crate::record::image::{Cursor, Sealed};
use crate::record::types::{Execution, LogId, LogRecord, Options};
use bytes::Bytes;
use redoubt_env::Env;
use redoubt_env::files::File;
use redoubt_types::BootTime;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A batch counts as large if its size is at least `zero_ahead_bytes` divided by this number.
const LARGE_BATCH_DIVISOR: u32 = 4;
/// How many unused preallocated bytes a sealed editlog may keep. Freeing so few is not worth a system call.
const UNUSED_BYTES_MAX: u64 = 256 * 1024;

/// A change that readers must see once its batch is in the file. Changes come in log order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Placed {
        index: u64,
        at: Position,
    },
    Truncated {
        first_removed: u64,
    },
    /// The editlog is sealed, and its summary is stored.
    Sealed {
        editlog: u32,
    },
    /// The log continues in this editlog. The previous one ends at `previous_end`.
    Opened {
        editlog: u32,
        generation: u64,
        previous_end: Position,
    },
}

/// The editlog that is being written. It comes from recovery or from a roll.
pub(crate) struct ActiveEditlog {
    pub(crate) file: Arc<dyn File>,
    pub(crate) header: EditlogHeader,
    /// Checksum of the header's block.
    pub(crate) header_crc: u32,
    /// The position after the last record.
    pub(crate) end: Cursor,
    /// The length of the file.
    pub(crate) file_bytes: u32,
    /// The changes that this editlog's records make to the log.
    pub(crate) log: EditlogChanges,
    /// Whether patches (records fetched from other nodes) replace unreadable parts of this editlog.
    pub(crate) is_patched: bool,
}

impl ActiveEditlog {
    /// Starts writing in an editlog that has only its header.
    pub(crate) fn new(header: EditlogHeader, created: editlog::NewEditlog) -> Self {
        ActiveEditlog {
            file: created.file,
            header,
            header_crc: created.header_crc,
            end: Cursor::start(created.header_crc),
            file_bytes: created.bytes,
            log: EditlogChanges::default(),
            is_patched: false,
        }
    }
}

/// How far a log extends, and how far it is committed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogExtent {
    pub(crate) next_index: u64,
    pub(crate) committed_end: u64,
}

/// The only writer of a log.
pub(crate) struct Writer {
    env: Env,
    dir: PathBuf,
    options: Options,
    metadata: Arc<dyn Metadata>,
    space: Arc<Space>,
    sync_times: Arc<Mutex<SyncTimes>>,
    active: ActiveEditlog,
    end_file: EndFile,
    /// When `end_file` was last saved.
    end_file_saved_at: BootTime,
    /// Whether the whole active editlog is preallocated.
    is_preallocated: bool,
    path: PathBuf,
    batch: Batch,
    cached_ranges: CachedRanges,
    changes: Vec<Change>,
    durable: Position,
    next_index: u64,
    committed_end: u64,
    /// The end of the committed records, as written in the newest record's header.
    committed_stated: u64,
    /// Whether the log's last record is a mark (a record that only states how far the log is durable and committed).
    marked: bool,
    batches_since_mark: u64,
    /// The moving average of the batch size, over about eight batches.
    usual_batch_bytes: u64,
    roll_rule: Option<RollRule>,
    /// Whether an early roll is due. Any roll satisfies it.
    wants_early_roll: bool,
}

impl Writer {
    /// Creates a writer that continues at `active.end`. Everything before that position MUST be durable.
    ///
    /// # Errors
    /// When the file `end` can't be updated.
    pub(crate) fn new(
        env: &Env,
        dir: &Path,
        options: Options,
        metadata: Arc<dyn Metadata>,
        space: Arc<Space>,
        active: ActiveEditlog,
        extent: LogExtent,
    ) -> Result<Self, OpenError> {
        let header = active.header;
        let durable = Position::new(header.editlog, active.end.offset);
        // Update the file `end` first. It holds a copy of the last editlog's header, and that copy must be correct before the first record
        // is written.
        let end_file = EndFile::open(&**env.files(), dir, Witness { durable, header })?;
        let mut writer = Writer {
            env: env.clone(),
            dir: dir.to_owned(),
            options,
            metadata,
            space,
            sync_times: Arc::default(),
            is_preallocated: false,
            path: editlog::path_of(dir, active.header.editlog),
            active,
            end_file,
            end_file_saved_at: env.now(),
            batch: Batch::default(),
            cached_ranges: CachedRanges::default(),
            changes: Vec::new(),
            durable,
            next_index: extent.next_index,
            committed_end: extent.committed_end,
            committed_stated: extent.committed_end,
            marked: false,
            batches_since_mark: 0,
            usual_batch_bytes: 0,
            roll_rule: None,
            wants_early_roll: false,
        };
        writer.preallocate();
        Ok(writer)
    }

    /// Preallocates the active editlog. If preallocation fails, the writer still uses the editlog until a write fails.
    fn preallocate(&mut self) {
        self.is_preallocated = self.options.execution == Execution::Threads
            && match self.space.preallocate(&*self.active.file) {
                Ok(()) => true,
                Err(error) => {
                    tracing::warn!(path = %self.path.display(), %error, "can't preallocate disk space for an editlog: writes continue until the disk is full");
                    false
                }
            };
        self.report_space_left();
    }

    /// Adds a record to the batch.
    pub(crate) fn append(&mut self, record: &LogRecord) -> Result<(), Failure> {
        let end = u64::from(self.active.end.offset) + record_span(record.payload.len());
        let full = end + u64::from(RECORD_HEADER_BYTES) > self.options.editlog_bytes.into();
        self.wants_early_roll |= self.roll_rule.as_mut().is_some_and(|rule| rule(record));
        self.wants_early_roll |= redoubt_env::simulation::injects("an editlog ends early");
        if full && self.active.end.offset > EDITLOG_HEADER_BYTES {
            self.roll()?;
        }
        self.roll_early_if_wanted()?;
        let at = self.stage(Kind::Log(record.kind), record.id, &record.payload);
        self.active.log.push(record.id, at);
        self.changes.push(Change::Placed {
            index: record.id.index,
            at,
        });
        self.next_index = record.id.index + 1;
        Ok(())
    }

    /// Adds a truncation record, which removes the records from index `first_removed` on. The removed records stay in the file. Recovery
    /// does not bring them back, because it reads the truncation record after them.
    pub(crate) fn truncate(&mut self, first_removed: u64) {
        self.stage(Kind::Truncate, LogId::new(0, 0, first_removed), &Bytes::new());
        self.active.log.truncate(first_removed);
        self.changes.push(Change::Truncated { first_removed });
        self.next_index = self.next_index.min(first_removed);
        self.committed_end = self.committed_end.min(first_removed);
    }

    /// Continues in a new editlog whose first index is `next`, because all earlier records are trimmed. Returns the editlog's number.
    pub(crate) fn restart_at(&mut self, next: u64) -> Result<u32, Failure> {
        self.next_index = next;
        self.roll()?;
        self.committed_end = self.committed_end.max(next);
        Ok(self.active.header.editlog)
    }

    /// Raises the end of the committed records. The headers of all later records carry this value.
    pub(crate) fn set_committed(&mut self, committed_end: u64) {
        if redoubt_env::planted::on("h08_committed_not_saved") {
            return;
        }
        self.committed_end = self.committed_end.max(committed_end);
    }

    /// Returns the number of bytes that are staged but not yet written.
    pub(crate) const fn batch_bytes(&self) -> u64 {
        self.batch.bytes()
    }

    /// Whether a mark is needed. A mark is needed if the log does not end with a mark, or if no record's header holds the current
    /// `committed_end` yet.
    pub(crate) fn wants_mark(&self) -> bool {
        !self.marked || self.committed_stated < self.committed_end.min(self.next_index)
    }

    /// Whether batches follow each other with no time for a mark between them.
    pub(crate) const fn is_busy(&self) -> bool {
        self.batches_since_mark > 1
    }

    /// Frees the memory of earlier batches.
    pub(crate) fn shrink(&mut self) {
        self.batch.shrink();
    }

    /// Writes and syncs the batch.
    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        if self.batch.bytes() == 0 {
            return Ok(());
        }
        let end = self.active.end.offset;
        let bytes = self.batch.bytes();
        let at = u64::from(end) - bytes;
        self.batch
            .write_to(&*self.active.file, at)
            .map_err(Failure::new("write", &self.path))?;
        // The writer fills the file with zeros beyond the last record, so that later syncs don't have to store a new file length. For large
        // batches the writer skips the zeros. Syncing a large batch's data costs more than syncing the length, so the zeros would save
        // little and would double the bytes written.
        let large = u64::from(self.options.zero_ahead_bytes / LARGE_BATCH_DIVISOR);
        self.usual_batch_bytes = (7 * self.usual_batch_bytes + bytes) / 8;
        self.space.set_large_batches(self.usual_batch_bytes >= large);
        if end > self.active.file_bytes {
            if bytes.max(self.usual_batch_bytes) < large {
                self.write_zeros_ahead(end)?;
            } else {
                self.active.file_bytes = end;
            }
        }
        lock(&self.sync_times).begin(self.env.now());
        let synced = editlog::sync(&*self.active.file, &self.path);
        lock(&self.sync_times).end(self.env.now());
        synced?;
        self.batches_since_mark += 1;
        let editlog = self.active.header.editlog;
        self.durable = Position { editlog, offset: end };
        self.cached_ranges
            .record_sync(&**self.env.files(), &self.dir, editlog, at, end.into());
        self.report_space_left();
        Ok(())
    }

    fn report_space_left(&self) {
        let left = self.options.editlog_bytes.saturating_sub(self.active.end.offset);
        self.space
            .set_active_free_bytes(if self.is_preallocated { left.into() } else { 0 });
    }

    /// Writes and syncs a mark, which is a record that states that all earlier records are durable. Does nothing if no mark is needed. The
    /// log is idle at this time, so the call also writes more zeros beyond the last record.
    pub(crate) fn write_mark(&mut self) -> Result<(), Failure> {
        if !self.wants_mark() {
            return Ok(());
        }
        self.flush()?;
        if redoubt_env::planted::on("h07_no_mark") {
            self.marked = true;
            self.committed_stated = self.committed_end;
            return Ok(());
        }
        self.stage(Kind::Mark, LogId::new(0, 0, 0), &Bytes::new());
        let ahead = self.active.file_bytes.saturating_sub(self.active.end.offset);
        if ahead < self.options.zero_ahead_bytes / 2 {
            self.write_zeros_ahead(self.active.file_bytes.max(self.active.end.offset))?;
        }
        self.flush()?;
        self.marked = true;
        self.batches_since_mark = 0;
        Ok(())
    }

    fn witness(&self) -> Witness {
        Witness {
            durable: self.durable,
            header: self.active.header,
        }
    }

    /// Whether the file `end` is behind the log.
    pub(crate) fn is_end_file_behind(&self) -> bool {
        self.end_file.is_outdated(self.witness())
    }

    /// Saves the log's durable position in the file `end`.
    pub(crate) fn save_end_file(&mut self) -> Result<(), Failure> {
        let witness = self.witness();
        self.slot_timer().time(|| self.end_file.save(witness))?;
        self.end_file_saved_at = self.env.now();
        Ok(())
    }

    /// Returns the timer for the save of a file with two slots.
    pub(crate) fn slot_timer(&self) -> SlotTimer {
        SlotTimer(self.env.clone(), self.sync_times.clone())
    }

    /// Returns the time until the next save of the file `end` is due. A save is due when the duration `every` has passed since the last
    /// save.
    pub(crate) fn end_file_due_in(&self, every: Duration) -> Duration {
        every.saturating_sub(self.env.now().since(self.end_file_saved_at))
    }

    /// Rewrites the damaged slots of the file `end`. Returns whether there were any.
    pub(crate) fn repair_end_file(&mut self) -> Result<bool, Failure> {
        self.end_file.repair()
    }

    /// Returns the measurements of how long this writer's syncs take.
    pub(crate) fn sync_times(&self) -> Arc<Mutex<SyncTimes>> {
        self.sync_times.clone()
    }

    /// Returns the position before which everything is synced.
    pub(crate) const fn durable(&self) -> Position {
        self.durable
    }

    /// Takes the changes since the last call. Call it after a flush.
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes)
    }

    /// Writes up to `zero_ahead_bytes` of zeros, starting at `from`. Does not sync.
    fn write_zeros_ahead(&mut self, from: u32) -> Result<(), Failure> {
        if self.options.execution == Execution::Threads && !self.is_preallocated {
            // Preallocation failed, so the disk is short of space. Keep the remaining space for records, and write no zeros.
            self.active.file_bytes = from;
            return Ok(());
        }
        let limit = self.options.editlog_bytes.max(from);
        let to = from.saturating_add(self.options.zero_ahead_bytes).min(limit);
        editlog::write_zeros(&*self.active.file, from.into(), to.into())
            .map_err(Failure::new("fill", &self.path))?;
        self.active.file_bytes = to;
        Ok(())
    }

    fn header(&self, kind: Kind, id: LogId, payload: &Bytes, at: Position) -> RecordHeader {
        RecordHeader {
            kind,
            payload_bytes: payload.len() as u32,
            payload_crc: checksum(self.active.header.generation, at, payload),
            id,
            durable: self.durable,
            committed_end: self.committed_end.min(self.next_index),
            link: self.active.end.link,
        }
    }

    fn stage(&mut self, kind: Kind, id: LogId, payload: &Bytes) -> Position {
        let at = Position::new(self.active.header.editlog, self.active.end.offset);
        let header = self.header(kind, id, payload, at);
        let (bytes, crc) = header.encode(self.active.header.generation, at);
        self.batch.push(&bytes, payload, header.span());
        self.active.end = Cursor::new(at.offset + header.span() as u32, crc);
        self.active.log.committed_end = self.active.log.committed_end.max(header.committed_end);
        self.committed_stated = header.committed_end;
        self.marked = false;
        at
    }

    fn roll(&mut self) -> Result<(), Failure> {
        self.roll_into(Space::take)
    }

    /// Seals the editlog and continues in a new one, which reuses the spare that `take_spare` returns. The order of the steps matters:
    ///
    /// 1. The next editlog is made durable before the seal record names it. So a crash can't leave a seal that names a missing file. If
    ///    recovery finds such a seal, the file was lost.
    /// 2. The seal is made durable before the next editlog gets a record. So a record in the next editlog proves that the whole sealed
    ///    editlog was durable.
    fn roll_into(&mut self, take_spare: fn(&Space) -> Option<Spare>) -> Result<(), Failure> {
        self.flush()?;
        let number = self.active.header.editlog + 1;
        let is_early = std::mem::take(&mut self.wants_early_roll);
        let generation = editlog::generation_from(self.env.random_nonzero(), is_early);
        let seal = LogId::new(number.into(), generation, self.next_index);
        let at = Position::new(self.active.header.editlog, self.active.end.offset);
        let (_, link) = self
            .header(Kind::Seal, seal, &Bytes::new(), at)
            .encode(self.active.header.generation, at);
        let header = EditlogHeader {
            editlog: number,
            generation,
            node: self.active.header.node,
            follows: Follows::Seal,
            previous_end: Position::new(at.editlog, at.offset + RECORD_HEADER_BYTES),
            previous_link: link,
            durable: self.durable,
            next_index: self.next_index,
            before: Some(self.active.header.header_copy(self.active.header_crc)),
        };
        let file_bytes = initial_file_bytes(&self.options);
        let spare = take_spare(&self.space);
        let created = editlog::create(&**self.env.files(), &self.dir, &header, file_bytes, spare)?;
        // Save the file `end` before writing the seal, and therefore before the new editlog's first record. From then on, recovery notices
        // if the new editlog's file is lost.
        let durable = self.durable;
        self.end_file.save(Witness { durable, header })?;
        self.stage(Kind::Seal, seal, &Bytes::new());
        assert_eq!(
            self.active.end.link, link,
            "the editlog's seal does not match the next editlog's header"
        );
        self.flush()?;
        let sealed = std::mem::replace(&mut self.active, ActiveEditlog::new(header, created));
        self.free_unused_space(&sealed);
        self.path = editlog::path_of(&self.dir, number);
        self.preallocate();
        self.durable = Position::new(number, EDITLOG_HEADER_BYTES);
        let editlog = sealed.header.editlog;
        if self.store_summary(sealed) {
            self.changes.push(Change::Sealed { editlog });
        }
        self.changes.push(Change::Opened {
            editlog: number,
            generation,
            previous_end: header.previous_end,
        });
        Ok(())
    }

    /// Frees the unused preallocated space of a sealed editlog. Space is left over if the next record was too large to fit, or if the
    /// configured editlog size was larger when this editlog began.
    fn free_unused_space(&self, sealed: &ActiveEditlog) {
        let file = &sealed.file;
        let free_unused_space = || match file.len()? {
            len if file.taken()? > len + UNUSED_BYTES_MAX => file.set_len(len),
            _ => Ok(()),
        };
        if let Err(error) = free_unused_space() {
            tracing::warn!(path = %self.path.display(), %error, "can't free the unused disk space of a finished editlog: no data is affected");
        }
    }

    /// Stores the sealed editlog's summary. Returns `true` if readers can load the editlog's record positions from disk again, so that the
    /// positions need not stay in memory.
    fn store_summary(&self, sealed: ActiveEditlog) -> bool {
        let next = Sealed {
            next_editlog: self.active.header.editlog.into(),
            next_generation: self.active.header.generation,
        };
        let key = summary::key(sealed.header.editlog);
        let summary = Summary {
            generation: sealed.header.generation,
            end: sealed.end,
            sealed: next,
            log: sealed.log,
        };
        match self.metadata.put(&key, &summary.encode()) {
            // A patched editlog has damaged parts. If its summary is lost, a reader scans the file and stops at the first damaged part. The
            // record positions of a patched editlog must therefore stay in memory.
            Ok(()) => !sealed.is_patched,
            Err(error) => {
                tracing::warn!(%error, "can't cache an editlog's index: no data is lost, but the next start must scan that editlog");
                false
            }
        }
    }
}

/// Returns the initial length of an editlog's file.
pub(crate) fn initial_file_bytes(options: &Options) -> u32 {
    options
        .zero_ahead_bytes
        .min(options.editlog_bytes)
        .max(EDITLOG_HEADER_BYTES)
}

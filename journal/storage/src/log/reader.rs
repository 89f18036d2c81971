//! Reads records that are no longer in memory. Every read verifies the checksum of every byte that it returns.
//!
//! A *place* is the file position of one record, as stored in the sparse index. Only some records have a place. So a read starts at a place
//! and goes forward record by record.

use super::locate;
use super::state::LogState;
use crate::files::index::{Place, Places};
use crate::files::metadata::Metadata;
use crate::files::summary::{self, Summary};
use crate::mutex::lock;
use crate::record::error::ReadError;
use crate::record::format::{EDITLOG_HEADER_BYTES, Kind, Position, RECORD_HEADER_BYTES, RecordHeader};
use crate::record::types::{LogRecord, PAYLOAD_BYTES_MAX};
use bytes::Bytes;
use redoubt_env::files::{File, Files, is_unreadable};
use redoubt_env::planted;
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

/// The maximum number of open files.
const OPEN_FILES_MAX: usize = 64;
/// The maximum number of sealed editlogs whose places are kept in memory. The places of one editlog take 16 KiB by default.
const PLACES_MAX: usize = 32;
/// The minimum size of a read: somewhat more than the distance between two places.
const CHUNK_BYTES_MIN: u64 = 96 * 1024;
/// The maximum size of a read, unless one record is larger.
const CHUNK_BYTES_MAX: u64 = 1024 * 1024 + CHUNK_BYTES_MIN;

/// The only reader of a log's files.
pub(crate) struct Reader {
    files: Arc<dyn Files>,
    dir: PathBuf,
    shared: Arc<Mutex<LogState>>,
    /// The metadata store, which holds the summaries of sealed editlogs. The reference is weak, so that the metadata store can be reopened
    /// after the log's storage is closed.
    metadata: Option<Weak<dyn Metadata>>,
    open: BTreeMap<u32, Arc<dyn File>>,
    /// The value of [`Layout::change_count`](crate::files::layout::Layout::change_count) when the files in `open` were opened.
    change_count: u64,
    /// The places of the most recently read sealed editlogs, newest first.
    places: VecDeque<(u32, u64, Arc<Places>)>,
}

/// The reason why reading through a file stopped early.
pub(crate) enum ReadStop {
    Damaged,
    Io(std::io::Error),
}

impl From<std::io::Error> for ReadStop {
    /// An unreadable sector or a missing file counts as damage, just like wrong bytes.
    fn from(e: std::io::Error) -> Self {
        if is_unreadable(&e) || e.kind() == std::io::ErrorKind::NotFound {
            tracing::error!("the disk can't read a file: {e}");
            return ReadStop::Damaged;
        }
        ReadStop::Io(e)
    }
}

impl Reader {
    /// Creates a reader. Without `metadata`, it finds an editlog's places by scanning the file.
    pub(crate) fn new(
        files: Arc<dyn Files>,
        dir: PathBuf,
        shared: Arc<Mutex<LogState>>,
        metadata: Option<Weak<dyn Metadata>>,
    ) -> Self {
        Reader {
            files,
            dir,
            shared,
            metadata,
            open: BTreeMap::new(),
            change_count: 0,
            places: VecDeque::new(),
        }
    }

    /// Closes all files and frees the cached places. A merged or removed file occupies disk space while it is open.
    pub(crate) fn close_files(&mut self) {
        self.places = VecDeque::new();
        self.open.clear();
    }

    /// Returns the records from `start` up to `end`: at most `bytes_max` of payload, but at least one record. If a record after the first
    /// can't be read, the result ends before that record. A call that starts at that record then returns the error.
    pub(crate) fn read(&mut self, start: u64, end: u64, bytes_max: u64) -> Result<Vec<LogRecord>, ReadError> {
        let read = self.read_files(start, end, bytes_max);
        // A truncation may have been submitted since the places were looked up. Ignore the records that are no longer in the log, and any
        // errors in reading them.
        let shared = lock(&self.shared);
        if shared.ids.get(start).is_none() {
            return Err(ReadError::NotFound { index: start });
        }
        let mut records = read?;
        let is_live = |r: &&LogRecord| shared.ids.get(r.id.index) == Some(r.id);
        records.truncate(records.iter().take_while(is_live).count());
        records_or(records, ReadError::NotFound { index: start })
    }

    fn read_files(&mut self, start: u64, end: u64, bytes_max: u64) -> Result<Vec<LogRecord>, ReadError> {
        let mut out = ReadOutput {
            records: Vec::new(),
            bytes: 0,
            bytes_max,
            next: start,
            end,
            full: false,
        };
        // Consecutive places often lie in the same chunk, so the loop reuses the chunk. The chunk must not be kept after this read, because
        // the file may be written or corrupted afterwards.
        let mut chunk = None;
        while out.next < out.end && !out.full {
            let index = out.next;
            let found = lock(&self.shared).find(index);
            let Some((place, place_end, generation)) = found else {
                return records_or(out.records, ReadError::NotFound { index });
            };
            if let Err(stop) = self.read_from_place(place, place_end, generation, &mut chunk, &mut out) {
                let index = out.next;
                let error = match stop {
                    ReadStop::Damaged => ReadError::Damaged { index },
                    ReadStop::Io(e) => ReadError::Io {
                        index,
                        message: e.to_string(),
                    },
                };
                return records_or(out.records, error);
            }
        }
        Ok(out.records)
    }

    /// Reads from `place` until `place_end`, or until `out` is full. `chunk` holds the bytes that were read for the previous place.
    fn read_from_place(
        &mut self,
        mut place: Place,
        mut place_end: u64,
        generation: u64,
        chunk: &mut Option<Chunk>,
        out: &mut ReadOutput,
    ) -> Result<(), ReadStop> {
        if place.is_placeholder() {
            let places = self.places_in(place.at.editlog, generation)?;
            let (found, end) = places.find(out.next).ok_or(ReadStop::Damaged)?;
            // A later editlog may have replaced records of this one.
            (place, place_end) = (found, end.min(place_end));
        }
        let file = self.file(place.at.editlog)?;
        let bytes_left = match out.end <= place_end {
            // All wanted records begin before the next place.
            true => 0,
            false => out.bytes_max.saturating_sub(out.bytes),
        };
        let read_bytes = bytes_left.saturating_add(CHUNK_BYTES_MIN);
        chunk.take_if(|chunk| !Arc::ptr_eq(&chunk.file, &file));
        let chunk = chunk.get_or_insert_with(|| Chunk::new(file, 0));
        chunk.read_bytes = read_bytes.min(CHUNK_BYTES_MAX);
        let mut at = place.at;
        let end = place_end.min(out.end);
        while out.next < end {
            let header = chunk.get(at.offset, RECORD_HEADER_BYTES as usize)?;
            let (header, _) = RecordHeader::decode(&header, generation, at).ok_or(ReadStop::Damaged)?;
            let payload_bytes = header.payload_bytes as usize;
            match header.kind {
                Kind::Log(kind) if header.id.index == out.next => {
                    if out.is_full_for(payload_bytes) {
                        out.full = true;
                        return Ok(());
                    }
                    let payload = chunk.get(at.offset + RECORD_HEADER_BYTES, payload_bytes)?;
                    // H7: never return a corrupt record. The caller must get that record from another node.
                    if !header.matches_payload(&payload, generation, at)
                        && !planted::on("h07_unverified_reads")
                    {
                        return Err(ReadStop::Damaged);
                    }
                    let id = header.id;
                    out.push(LogRecord { id, kind, payload });
                }
                Kind::Log(_) if header.id.index > out.next => return Err(ReadStop::Damaged),
                Kind::Seal => return Err(ReadStop::Damaged),
                Kind::Log(_) | Kind::Truncate | Kind::Mark => {}
            }
            at.offset += header.span() as u32;
        }
        Ok(())
    }

    /// Returns the places of a sealed editlog, from its summary or else from its file.
    fn places_in(&mut self, editlog: u32, generation: u64) -> Result<Arc<Places>, ReadStop> {
        let is_wanted = |p: &(u32, u64, Arc<Places>)| (p.0, p.1) == (editlog, generation);
        let at = self.places.iter().position(is_wanted);
        let recent = at.and_then(|at| self.places.remove(at)).map(|p| p.2);
        let places = match recent.or_else(|| self.places_from_summary(editlog, generation)) {
            Some(places) => places,
            None => Arc::new(self.places_from_file(editlog, generation)?),
        };
        self.places.push_front((editlog, generation, places.clone()));
        self.places.truncate(PLACES_MAX);
        Ok(places)
    }

    fn places_from_summary(&self, editlog: u32, generation: u64) -> Option<Arc<Places>> {
        let metadata = self.metadata.as_ref()?.upgrade()?;
        let value = metadata.get(&summary::key(editlog)).ok()??;
        let summary = Summary::decode(&value, editlog, generation)?;
        Some(Arc::new(summary.log.places))
    }

    /// Scans the editlog for its places, up to the first damaged record. The scan checks only the record headers, because a payload is
    /// verified whenever it is read.
    fn places_from_file(&mut self, editlog: u32, generation: u64) -> Result<Places, ReadStop> {
        let mut chunk = Chunk::new(self.file(editlog)?, CHUNK_BYTES_MAX);
        let mut places = Places::default();
        let mut at = Position::new(editlog, EDITLOG_HEADER_BYTES);
        loop {
            let header = match chunk.get(at.offset, RECORD_HEADER_BYTES as usize) {
                Ok(bytes) => RecordHeader::decode(&bytes, generation, at),
                Err(ReadStop::Damaged) => None,
                Err(stop) => return Err(stop),
            };
            let Some((header, _)) = header else {
                return Ok(places);
            };
            match header.kind {
                Kind::Log(_) => places.record_position(header.id.index, at),
                Kind::Truncate => places.truncate(header.id.index),
                Kind::Mark => {}
                Kind::Seal => return Ok(places),
            }
            let next = u64::from(at.offset) + header.span();
            at.offset = u32::try_from(next).map_err(|_| ReadStop::Damaged)?;
        }
    }

    fn file(&mut self, editlog: u32) -> std::io::Result<Arc<dyn File>> {
        let change_count = lock(&self.shared).layout.change_count;
        if std::mem::replace(&mut self.change_count, change_count) != change_count {
            self.close_files();
        }
        if let Some(file) = self.open.get(&editlog) {
            return Ok(file.clone());
        }
        let file = locate::open(&*self.files, &self.shared, &self.dir, editlog)?;
        if self.open.len() >= OPEN_FILES_MAX {
            self.open.pop_first();
        }
        self.open.insert(editlog, file.clone());
        Ok(file)
    }
}

struct ReadOutput {
    records: Vec<LogRecord>,
    bytes: u64,
    bytes_max: u64,
    next: u64,
    end: u64,
    full: bool,
}

impl ReadOutput {
    fn is_full_for(&self, payload_bytes: usize) -> bool {
        !self.records.is_empty() && self.bytes + payload_bytes as u64 > self.bytes_max
    }

    fn push(&mut self, record: LogRecord) {
        self.bytes += record.payload.len() as u64;
        self.next += 1;
        self.records.push(record);
    }
}

/// Returns the `records` that were read, or `error` if there are none.
pub(crate) fn records_or(records: Vec<LogRecord>, error: ReadError) -> Result<Vec<LogRecord>, ReadError> {
    if records.is_empty() {
        Err(error)
    } else {
        Ok(records)
    }
}

/// A buffered window of a file.
pub(crate) struct Chunk {
    file: Arc<dyn File>,
    from: u32,
    bytes: Bytes,
    read_bytes: u64,
}

impl Chunk {
    /// Creates a window that reads `read_bytes` bytes at a time.
    pub(crate) fn new(file: Arc<dyn File>, read_bytes: u64) -> Self {
        Chunk {
            file,
            from: 0,
            bytes: Bytes::new(),
            read_bytes,
        }
    }

    /// Returns the `len` bytes at `offset`.
    pub(crate) fn get(&mut self, offset: u32, len: usize) -> Result<Bytes, ReadStop> {
        if len > PAYLOAD_BYTES_MAX {
            return Err(ReadStop::Damaged);
        }
        let inside = offset >= self.from && (offset - self.from) as usize + len <= self.bytes.len();
        if !inside {
            let mut buf = vec![0; len.max(self.read_bytes as usize)];
            let read = match self.file.read_at(&mut buf, offset.into()) {
                // The buffer is larger than the request, so the unreadable sector may lie after the requested bytes. Try again with only
                // those bytes.
                Err(e) if is_unreadable(&e) && buf.len() > len => {
                    buf.truncate(len);
                    self.file.read_at(&mut buf, offset.into())?
                }
                read => read?,
            };
            buf.truncate(read);
            // Each record that is sliced from the buffer keeps the whole allocation alive. After a short read at the end of a file, most of
            // the allocation is unused, so free the unused part.
            buf.shrink_to_fit();
            self.from = offset;
            self.bytes = buf.into();
        }
        let skip = (offset - self.from) as usize;
        if skip + len > self.bytes.len() {
            return Err(ReadStop::Damaged);
        }
        Ok(self.bytes.slice(skip..skip + len))
    }
}

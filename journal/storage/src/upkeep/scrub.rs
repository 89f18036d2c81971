//! Rereads every file while the node runs, to find corruption while peers still have the data.
//!
//! The scrub decides only whether durable data is still readable, and leaves the repair to its callers. It never mistakes a write in
//! progress for damage: in the active editlog, it checks only the bytes that were durable before it began.

use crate::files::damage::Rot;
use crate::files::editlog::{self, PATCH_BIT};
use crate::files::merged;
use crate::log::reader::{Chunk, ReadStop};
use crate::log::write_queue::WriteQueue;
use crate::mutex::lock;
use crate::record::error::OpenError;
use crate::record::format::{
    EDITLOG_HEADER_BYTES, EditlogHeader, Follows, Kind, Position, RECORD_HEADER_BYTES, RecordHeader,
};
use crate::record::image::Cursor;
use redoubt_env::files::File;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

/// How many bytes are read at a time, unless a record is larger.
const CHUNK_BYTES: u64 = 256 * 1024;

/// The result of a check of all files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// The number of bytes read.
    pub bytes: u64,
    /// The first corruption in each damaged file.
    pub rot: Vec<Rot>,
    /// Some files hold two copies of one value. This lists those in which a damaged copy was restored from the other copy.
    pub mended: Vec<&'static str>,
    /// The reasons why files could not be checked. Empty if all were checked.
    pub unchecked: Vec<String>,
}

/// The reason why the check of a file ended early.
pub(crate) enum CheckError {
    /// Corruption at this offset in the editlog.
    Rot(u32),
    Io(io::Error),
    /// The caller stopped the check.
    Cancelled,
}

impl From<ReadStop> for CheckError {
    fn from(stop: ReadStop) -> Self {
        match stop {
            ReadStop::Damaged => CheckError::Rot(0),
            ReadStop::Io(e) => CheckError::Io(e),
        }
    }
}

/// Reads all files. `on_progress` gets the size of each read and returns whether to continue.
pub(crate) fn run(core: &WriteQueue, checked: &mut Checked, on_progress: &mut dyn FnMut(u64) -> bool) {
    let (generations, durable) = {
        let shared = lock(&core.shared);
        (shared.generations.clone(), shared.durable)
    };
    for (&number, &generation) in &generations {
        let is_patch = number & PATCH_BIT != 0;
        if (!is_patch && number > durable.editlog) || core.is_trimmed(number) {
            continue;
        }
        let mut count_bytes = |bytes| {
            checked.bytes += bytes;
            on_progress(bytes)
        };
        let is_sealed = !is_patch && number < durable.editlog;
        let next = generations.get(&(number + 1)).map(|g| (number + 1, *g));
        let next = next.filter(|_| is_sealed);
        let end = (!is_patch && !is_sealed).then_some(durable.offset);
        let result = core
            .open_editlog(number)
            .map_err(|e| ReadStop::from(e).into())
            .and_then(|file| check_file(core, file, number, generation, next, end, &mut count_bytes));
        let location = core.location(number);
        match result {
            Ok(()) => {}
            Err(CheckError::Cancelled) => return,
            // A trim during the scrub has removed the file.
            Err(_) if core.is_trimmed(number) => {}
            Err(CheckError::Rot(offset)) => checked.rot.push(Rot::at(&location, number, offset)),
            Err(CheckError::Io(e)) => {
                let path = location.path.display();
                checked.unchecked.push(format!("{path}: {e}"));
            }
        }
    }
    check_tables(core, checked);
}

/// Checks the tables of the merged files.
fn check_tables(core: &WriteQueue, checked: &mut Checked) {
    let in_use = || -> BTreeSet<_> {
        let shared = lock(&core.shared);
        let locations = shared.layout.merged.values();
        locations.map(|location| location.path.clone()).collect()
    };
    for path in in_use() {
        let found =
            merged::range_of_path(&path).map(|range| merged::read_tables(&*core.files, &core.dir, range));
        let is_damaged = match found {
            Some(Ok(found)) => found.has_damaged_table(),
            None | Some(Err(OpenError::Rot { .. })) => true,
            Some(Err(e)) => {
                checked.unchecked.push(e.to_string());
                false
            }
        };
        // A larger merged file may have replaced this one in the meantime.
        if is_damaged && in_use().contains(&path) {
            let path = path.to_path_buf();
            checked.rot.push(Rot {
                path,
                segment: None,
                offset: 0,
            });
        }
    }
}

/// Checks the records of one editlog or patch. A patch is a file with records that a repair fetched.
///
/// `next` is the number and generation of the following editlog. The check stops at the first of these points:
///
/// - The offset `end`.
/// - The seal (the record that ends the file), which must name `next`.
/// - The offset at which this editlog was cut, according to the header of `next`.
///
/// For a patch, `end` and `next` are `None`, and the check stops at the patch's seal.
pub(crate) fn check_file(
    core: &WriteQueue,
    opened: Arc<dyn File>,
    number: u32,
    generation: u64,
    next: Option<(u32, u64)>,
    end: Option<u32>,
    on_progress: &mut dyn FnMut(u64) -> bool,
) -> Result<(), CheckError> {
    let mut chunk = Chunk::new(opened, CHUNK_BYTES);
    let block = chunk.get(0, EDITLOG_HEADER_BYTES as usize)?;
    let mut at = match EditlogHeader::decode(&block) {
        Ok((header, crc)) if header.editlog == number && header.generation == generation => {
            Cursor::start(crc)
        }
        _ => return Err(CheckError::Rot(0)),
    };
    let next_header = match next {
        Some((next, _)) => header_of(core, next)?.map(|(header, _)| header),
        None => None,
    };
    let expected_end = next_header.map(|h| Cursor::new(h.previous_end.offset, h.previous_link));
    let cut = expected_end.filter(|_| next_header.is_some_and(|h| h.follows == Follows::Cut));
    let mut reported_offset = 0;
    loop {
        if u64::from(at.offset) >= reported_offset + CHUNK_BYTES {
            if !on_progress(u64::from(at.offset) - reported_offset) {
                return Err(CheckError::Cancelled);
            }
            reported_offset = at.offset.into();
        }
        if end.is_some_and(|end| at.offset >= end) || cut == Some(at) {
            break;
        }
        let position = Position::new(number, at.offset);
        match record(&mut chunk, generation, position, at.link) {
            Ok((header, link)) => {
                at = Cursor::new(at.offset + header.span() as u32, link);
                let named_next = (header.id.term, header.id.leader);
                if header.kind == Kind::Seal {
                    if next.is_some_and(|(n, generation)| named_next != (n.into(), generation)) {
                        return Err(CheckError::Rot(position.offset));
                    }
                    break;
                }
            }
            Err(ReadStop::Io(e)) => return Err(CheckError::Io(e)),
            Err(ReadStop::Damaged) => {
                let patch = core.patches.find_continuation(generation, position, at.link);
                at = patch.ok_or(CheckError::Rot(position.offset))?.resume;
                if expected_end == Some(at) {
                    break;
                }
            }
        }
    }
    match on_progress(u64::from(at.offset) - reported_offset) {
        true => Ok(()),
        false => Err(CheckError::Cancelled),
    }
}

/// Returns an editlog's header and its block's checksum, or `None` if the header is damaged. That damage is reported when the editlog
/// itself is checked.
pub(crate) fn header_of(core: &WriteQueue, number: u32) -> Result<Option<(EditlogHeader, u32)>, CheckError> {
    let file = match core.open_editlog(number).map_err(ReadStop::from) {
        Ok(file) => file,
        Err(ReadStop::Damaged) => return Ok(None),
        Err(ReadStop::Io(e)) => return Err(CheckError::Io(e)),
    };
    match editlog::read_header(&*file, &core.dir, number) {
        Ok(read) => Ok(Some(read)),
        Err(OpenError::Io { source, .. }) => Err(CheckError::Io(source)),
        Err(_) => Ok(None),
    }
}

/// Returns the header and checksum of the record at `at`. The record must be valid, and its header must contain `link`, the checksum of the
/// preceding record or header block.
fn record(
    chunk: &mut Chunk,
    generation: u64,
    at: Position,
    link: u32,
) -> Result<(RecordHeader, u32), ReadStop> {
    let head = chunk.get(at.offset, RECORD_HEADER_BYTES as usize)?;
    let (header, crc) = RecordHeader::decode(&head, generation, at).ok_or(ReadStop::Damaged)?;
    if header.link != link {
        return Err(ReadStop::Damaged);
    }
    let payload_at = at.offset.checked_add(RECORD_HEADER_BYTES);
    let payload_at = payload_at.ok_or(ReadStop::Damaged)?;
    let payload = chunk.get(payload_at, header.payload_bytes as usize)?;
    match header.matches_payload(&payload, generation, at) {
        true => Ok((header, crc)),
        false => Err(ReadStop::Damaged),
    }
}

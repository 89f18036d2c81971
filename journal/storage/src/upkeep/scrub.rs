//! Rereads every file while the node runs, to find corruption while peers still have the data.
//!
//! The scrub decides only whether durable data is still readable, and leaves the repair to its callers. It never mistakes a write in
//! progress for damage: in the active editlog, it checks only the bytes that were durable before it began.

use crate::files::damage::{Known, Rot};
use crate::files::file::{self, PATCH_BIT};
use crate::files::layout::Lies;
use crate::files::merged;
use crate::log::locate;
use crate::log::reader::{Chunk, Stop};
use crate::log::state::Shared;
use crate::mutex::lock;
use crate::record::error::OpenError;
use crate::record::format::{
    Follows, Kind, Position, RECORD_HEADER_BYTES, RecordHeader, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use crate::record::image::Cursor;
use redoubt_env::files::{File, Files};
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// How many bytes are read at a time, unless a record is larger.
const CHUNK_BYTES: u64 = 256 * 1024;

/// The result of a check of all files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// The number of bytes read.
    pub bytes: u64,
    /// The first corruption in each damaged file.
    pub rot: Vec<Rot>,
    /// The files with two copies of their value in which a damaged copy was restored.
    pub mended: Vec<&'static str>,
    /// The reasons why files could not be checked. Empty if all were checked.
    pub unchecked: Vec<String>,
}

/// A check of all files of a log.
pub(crate) struct Scrub {
    pub(crate) files: Arc<dyn Files>,
    pub(crate) dir: PathBuf,
    pub(crate) shared: Arc<Mutex<Shared>>,
    pub(crate) known: Arc<Known>,
}

/// The reason why the check of a file ended early.
pub(crate) enum Left {
    /// Corruption at this offset in the editlog.
    Rot(u32),
    Io(io::Error),
    /// The caller stopped the check.
    Enough,
}

impl From<Stop> for Left {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Damaged => Left::Rot(0),
            Stop::Io(e) => Left::Io(e),
        }
    }
}

impl Scrub {
    /// Reads all files. `pace` gets the size of each read and returns whether to continue.
    pub(crate) fn run(&self, checked: &mut Checked, pace: &mut dyn FnMut(u64) -> bool) {
        let (generations, durable) = {
            let shared = lock(&self.shared);
            (shared.generations.clone(), shared.durable)
        };
        for (&number, &generation) in &generations {
            let is_patch = number & PATCH_BIT != 0;
            if !is_patch && number > durable.segment {
                continue;
            }
            let mut counted = |bytes| {
                checked.bytes += bytes;
                pace(bytes)
            };
            let is_sealed = !is_patch && number < durable.segment;
            let next = generations.get(&(number + 1)).map(|g| (number + 1, *g));
            let next = next.filter(|_| is_sealed);
            let end = (!is_patch && !is_sealed).then_some(durable.offset);
            let walked = self
                .open(number)
                .map_err(|e| Stop::from(e).into())
                .and_then(|file| self.file(file, number, generation, next, end, &mut counted));
            let lies = self.lies(number);
            match walked {
                Ok(()) => {}
                Err(Left::Enough) => return,
                // A trim during the scrub has removed the file.
                Err(_) if self.is_trimmed(number) => {}
                Err(Left::Rot(offset)) => checked.rot.push(Rot::at(&lies, number, offset)),
                Err(Left::Io(e)) => {
                    let path = lies.path.display();
                    checked.unchecked.push(format!("{path}: {e}"));
                }
            }
        }
        self.tables(checked);
    }

    /// Whether the log now begins after editlog `number`. An error in reading that editlog then does not count as corruption.
    pub(crate) fn is_trimmed(&self, number: u32) -> bool {
        number < lock(&self.shared).first_segment
    }

    /// Checks the tables of the merged files.
    fn tables(&self, checked: &mut Checked) {
        let in_use = || -> BTreeSet<_> {
            let shared = lock(&self.shared);
            shared
                .layout
                .merged
                .values()
                .map(|lies| lies.path.clone())
                .collect()
        };
        for path in in_use() {
            let found = merged::range_at(&path).map(|range| merged::find_one(&*self.files, &self.dir, range));
            let spoilt = match found {
                Some(Ok(found)) => found.is_spoilt(),
                None | Some(Err(OpenError::Rot { .. })) => true,
                Some(Err(e)) => {
                    checked.unchecked.push(e.to_string());
                    false
                }
            };
            // A larger merged file may have replaced this one in the meantime.
            if spoilt && in_use().contains(&path) {
                let path = path.to_path_buf();
                checked.rot.push(Rot {
                    path,
                    segment: None,
                    offset: 0,
                });
            }
        }
    }

    /// Returns the location of editlog or patch `number`.
    pub(crate) fn lies(&self, number: u32) -> Lies {
        locate::find(&self.shared, &self.dir, number)
    }

    /// Opens editlog or patch `number` at its current location.
    pub(crate) fn open(&self, number: u32) -> io::Result<Arc<dyn File>> {
        locate::open(&*self.files, &self.shared, &self.dir, number)
    }

    /// Checks the records of one file. It stops at `end`, at the seal that names `next`, or where the header of `next` says that the file
    /// was cut. For a patch (a file of records from a repair), `end` and `next` are `None`, and the check stops at the patch's seal.
    pub(crate) fn file(
        &self,
        opened: Arc<dyn File>,
        number: u32,
        generation: u64,
        next: Option<(u32, u64)>,
        end: Option<u32>,
        pace: &mut dyn FnMut(u64) -> bool,
    ) -> Result<(), Left> {
        let mut chunk = Chunk::new(opened, CHUNK_BYTES);
        let block = chunk.get(0, SEGMENT_HEADER_BYTES as usize)?;
        let mut at = match SegmentHeader::decode(&block) {
            Ok((header, crc)) if header.segment == number && header.generation == generation => {
                Cursor::start(crc)
            }
            _ => return Err(Left::Rot(0)),
        };
        let next_header = match next {
            Some((next, _)) => self.header_of(next)?.map(|(header, _)| header),
            None => None,
        };
        let led_to = next_header.map(|h| Cursor {
            offset: h.previous_end.offset,
            link: h.previous_link,
        });
        let cut = led_to.filter(|_| next_header.is_some_and(|h| h.follows == Follows::Cut));
        let mut told = 0;
        loop {
            if u64::from(at.offset) >= told + CHUNK_BYTES {
                if !pace(u64::from(at.offset) - told) {
                    return Err(Left::Enough);
                }
                told = at.offset.into();
            }
            if end.is_some_and(|end| at.offset >= end) || cut == Some(at) {
                break;
            }
            let here = Position {
                segment: number,
                offset: at.offset,
            };
            match record(&mut chunk, generation, here, at.link) {
                Ok((header, link)) => {
                    at = Cursor {
                        offset: at.offset + header.span() as u32,
                        link,
                    };
                    let names = (header.term, header.leader);
                    match header.kind {
                        Kind::Seal if next.is_none_or(|(n, generation)| names == (n.into(), generation)) => {
                            break;
                        }
                        Kind::Seal => return Err(Left::Rot(here.offset)),
                        Kind::Log(_) | Kind::Truncate | Kind::Mark => {}
                    }
                }
                Err(Stop::Io(e)) => return Err(Left::Io(e)),
                Err(Stop::Damaged) => {
                    let patch = self.known.patches.continuing(generation, here, at.link);
                    at = patch.ok_or(Left::Rot(here.offset))?.resume;
                    if led_to == Some(at) {
                        break;
                    }
                }
            }
        }
        match pace(u64::from(at.offset) - told) {
            true => Ok(()),
            false => Err(Left::Enough),
        }
    }

    /// Returns an editlog's header and its block's checksum, or `None` if the header is damaged. That damage is reported when the editlog
    /// itself is checked.
    pub(crate) fn header_of(&self, number: u32) -> Result<Option<(SegmentHeader, u32)>, Left> {
        let file = match self.open(number).map_err(Stop::from) {
            Ok(file) => file,
            Err(Stop::Damaged) => return Ok(None),
            Err(Stop::Io(e)) => return Err(Left::Io(e)),
        };
        match file::read_header(&*file, &self.dir, number) {
            Ok(read) => Ok(Some(read)),
            Err(OpenError::Io { source, .. }) => Err(Left::Io(source)),
            Err(_) => Ok(None),
        }
    }
}

/// Returns the header and checksum of the record at `at`, if the record is valid and links to `link`.
fn record(chunk: &mut Chunk, generation: u64, at: Position, link: u32) -> Result<(RecordHeader, u32), Stop> {
    let head = chunk.get(at.offset, RECORD_HEADER_BYTES as usize)?;
    let (header, crc) = RecordHeader::decode(&head, generation, at).ok_or(Stop::Damaged)?;
    if header.link != link {
        return Err(Stop::Damaged);
    }
    let payload_at = at.offset.checked_add(RECORD_HEADER_BYTES).ok_or(Stop::Damaged)?;
    let payload = chunk.get(payload_at, header.payload_bytes as usize)?;
    match header.owns(&payload, generation, at) {
        true => Ok((header, crc)),
        false => Err(Stop::Damaged),
    }
}

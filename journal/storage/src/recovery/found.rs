//! Finds a directory's editlogs, and rebuilds damaged or missing headers from their copies.

use crate::files::end::Witness;
use crate::files::file;
use crate::files::layout::{Layout, Lies};
use crate::files::merged;
use crate::record::error::{Failure, OpenError, SYNC, from_failure};
use crate::record::format::{Position, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::record::image::Image;
use redoubt_env::files::{File, Files, Mode, is_unreadable};
use redoubt_types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

/// An editlog that recovery found.
#[derive(Clone)]
pub(crate) struct Found {
    pub(crate) header: SegmentHeader,
    pub(crate) crc: u32,
    pub(crate) lies: Lies,
    /// Whether the header block is damaged, so that the header came from a copy.
    pub(crate) is_spoilt: bool,
    /// Whether the file is missing, or ends within the header block.
    pub(crate) is_lost: bool,
}

impl Found {
    /// Opens the editlog's file. It is not kept open, because a long journal has more files than a process may open.
    pub(crate) fn file(&self, files: &dyn Files) -> Result<Arc<dyn File>, OpenError> {
        let opened = self.lies.open(files, Mode::Write);
        opened.map_err(OpenError::io("open", &self.lies.path))
    }

    pub(crate) fn read(&self, files: &dyn Files) -> Result<Vec<u8>, OpenError> {
        match self.is_lost {
            true => Ok(Vec::new()),
            false => file::read_all(&*self.file(files)?, &self.lies.path),
        }
    }

    pub(crate) fn read_what_can_be(&self, files: &dyn Files) -> Result<Vec<u8>, OpenError> {
        match self.is_lost {
            true => Ok(Vec::new()),
            false => file::read_what_can_be(&*self.file(files)?, &self.lies.path),
        }
    }

    /// Restores a damaged or lost header block, byte for byte.
    ///
    /// An existing block is overwritten in place: a crash can only leave it damaged, as it was before.
    pub(crate) fn mend(&self, files: &dyn Files, dir: &Path) -> Result<(), OpenError> {
        let (block, _) = self.header.encode();
        let write = |file: &dyn File, at| {
            file.write_at(&[IoSlice::new(&block)], at)
                .map_err(Failure::new("write the header of", &self.lies.path))
        };
        if self.is_lost {
            let made = file::publish(files, dir, self.header.segment, None, |file| write(file, 0));
            return made.map(drop).map_err(from_failure);
        }
        let path = &self.lies.path;
        let file = files
            .open(path, Mode::Write)
            .map_err(OpenError::io("open", path))?;
        write(&*file, self.lies.byte(0))
            .and_then(|()| file::sync(&*file, &self.lies.path))
            .map_err(from_failure)
    }

    pub(crate) fn image<'a>(&'a self, bytes: &'a [u8], witness: Position) -> Image<'a> {
        Image {
            is_lost: self.is_lost,
            witness,
            ..Image::new(&self.header, self.crc, bytes)
        }
    }
}

/// The maximum number of missing editlogs. Each missing header must be rebuilt from the next editlog or from the file `end`.
const LOST_MAX: usize = 8;

/// The files of a log that a directory holds.
pub(crate) struct Directory {
    /// The editlogs in order, each with a valid or rebuilt header.
    pub(crate) segments: Vec<Found>,
    /// The merged files that hold some of these editlogs.
    pub(crate) merged: Vec<merged::Found>,
    /// The names of the unused files that an interrupted merge or trim left behind.
    pub(crate) leftovers: Vec<String>,
}

/// Durably removes the files named in `leftovers`.
pub(crate) fn remove(files: &dyn Files, dir: &Path, leftovers: &[String]) -> Result<(), Failure> {
    for name in leftovers {
        file::remove(files, &dir.join(name))?;
    }
    match leftovers.is_empty() {
        true => Ok(()),
        false => files.sync_dir(dir).map_err(Failure::new(SYNC, dir)),
    }
}

/// The merged files of a directory.
#[derive(Default)]
struct MergedFiles {
    /// The files whose table of contents is readable. The files with the fewest editlogs come first.
    found: Vec<merged::Found>,
    /// The files in which both copies of the table are damaged.
    damaged: Vec<((u32, u32), OpenError)>,
}

impl MergedFiles {
    /// Finds the merged files among `names`. `alone` holds the editlogs that have their own files.
    ///
    /// It ignores a merged file whose editlogs all exist in other files too. No data depends on such a file, because a merge removes the
    /// originals only after it has finished.
    fn find(
        files: &dyn Files,
        dir: &Path,
        names: &[String],
        alone: &BTreeSet<u32>,
    ) -> Result<Self, OpenError> {
        let (mut merged, mut elsewhere) = (MergedFiles::default(), alone.clone());
        for range in merged::ranges(names) {
            if (range.0..=range.1).all(|n| elsewhere.contains(&n)) {
                continue;
            }
            match merged::find_one(files, dir, range) {
                Ok(found) => {
                    if found.is_whole() {
                        elsewhere.extend(range.0..=range.1);
                    }
                    merged.found.push(found);
                }
                Err(error @ OpenError::Rot { .. }) => merged.damaged.push((range, error)),
                Err(error) => return Err(error),
            }
        }
        Ok(merged)
    }
}

/// For each editlog in a merged file: its location, and its header according to that file's table.
type Homes = BTreeMap<u32, (Lies, (SegmentHeader, u32))>;

/// Chooses the file from which each editlog is read, in this order of preference:
///
/// 1. A merged file that holds the whole editlog. If there are several, the file with the most editlogs wins.
/// 2. The editlog's own file.
/// 3. A merged file that holds only a part of the editlog.
fn homes(dir: &Path, merged: &[merged::Found], alone: &BTreeSet<u32>) -> Homes {
    let (mut whole, mut partly) = (Homes::new(), Homes::new());
    for found in merged.iter().rev() {
        for (member, lies) in found.merged.lie(dir) {
            let number = member.header.segment;
            let has_all = lies.part.is_some_and(|part| found.has(part));
            let homes = if has_all { &mut whole } else { &mut partly };
            let header = (member.header, member.header_crc);
            homes.entry(number).or_insert((lies, header));
        }
    }
    for (number, home) in partly {
        if !alone.contains(&number) {
            whole.entry(number).or_insert(home);
        }
    }
    whole
}

/// Finds the files in `dir` of a log that begins with editlog `first`.
pub(crate) fn find(
    files: &dyn Files,
    dir: &Path,
    node: NodeId,
    witness: Option<&Witness>,
    first: u32,
) -> Result<Directory, OpenError> {
    let names = files.list(dir).map_err(OpenError::io("list", dir))?;
    let is_trimmed = |name: &&String| {
        let last = file::number_of(name).or_else(|| file::range_of(name).map(|(_, last)| last));
        last.is_some_and(|last| last < first)
    };
    let (trimmed, names): (Vec<String>, Vec<String>) = names.into_iter().partition(|n| is_trimmed(&n));
    let alone: BTreeSet<u32> = names.iter().filter_map(|n| file::number_of(n)).collect();
    let merged = MergedFiles::find(files, dir, &names, &alone)?;
    let homes = homes(dir, &merged.found, &alone);
    let numbers = alone.iter().chain(homes.keys()).copied();
    let numbers: BTreeSet<u32> = numbers.filter(|n| *n >= first).collect();
    for (range, error) in merged.damaged {
        if !(range.0.max(first)..=range.1).all(|n| numbers.contains(&n)) {
            return Err(error);
        }
    }
    let last = numbers.last().copied().max(witness.map(|w| w.header.segment));
    let last = last.unwrap_or(first).max(first);
    if (last - first) as usize >= numbers.len() + LOST_MAX {
        let missing = (first..).find(|n| !numbers.contains(n)).unwrap_or(last);
        return Err(OpenError::Missing {
            path: file::path_of(dir, missing),
        });
    }
    let (mut lie, mut read) = (Vec::new(), Vec::new());
    for number in first..=last {
        let alone = Lies::alone(dir, number);
        let lies = homes
            .get(&number)
            .map_or_else(|| alone.clone(), |(lies, _)| lies.clone());
        let block = Block::read(files, &lies, number)?;
        // An editlog that is missing from its merged file gets its own file again. The merged file must not grow, because its length shows
        // which editlogs it holds.
        lie.push(if block.is_lost { alone } else { lies });
        read.push(block);
    }
    // Go backwards, because each header holds a copy of the previous one.
    for at in (0..read.len()).rev() {
        let number = first + at as u32;
        if read[at].header.is_some() {
            continue;
        }
        let told_by_next = || {
            let (next, _) = read.get(at + 1)?.header?;
            let before = at.checked_sub(1).and_then(|before| read[before].header);
            next.told(before.map(|(header, crc)| header.copy(crc)))
        };
        let told_beside = witness.map(|w| w.header).filter(|h| h.segment == number);
        let told_by_table = homes.get(&number).map(|(_, told)| *told);
        // Use the copy only if the rebuilt block has the original checksum, because the first record stores that checksum.
        let told_by_table = told_by_table.filter(|(header, crc)| header.encode().1 == *crc);
        read[at].header = told_by_table.or_else(|| told_by_next().or(told_beside).map(with_crc));
    }
    let mut segments = Vec::new();
    for ((number, block), lies) in (first..).zip(read).zip(lie) {
        let path = lies.path.to_path_buf();
        let Some((header, crc)) = block.header else {
            return Err(match numbers.contains(&number) {
                true => OpenError::Rot {
                    path,
                    segment: number,
                    position: 0,
                    index: 0,
                },
                false => OpenError::Missing { path },
            });
        };
        if header.node != node.get() {
            let found = format!("node {:016x}", header.node);
            return Err(OpenError::Foreign {
                path,
                found,
                wanted: format!("node {node}"),
            });
        }
        if block.is_spoilt {
            tracing::error!(
                segment = number,
                "its header is damaged or lost; others tell what it was"
            );
        }
        segments.push(Found {
            crc,
            header,
            lies,
            is_spoilt: block.is_spoilt,
            is_lost: block.is_lost,
        });
    }
    let moved = || segments.iter().filter(|s| s.lies.part.is_some());
    let in_use: BTreeSet<_> = moved().map(|s| s.lies.path.clone()).collect();
    let moved: BTreeSet<u32> = moved().map(|s| s.header.segment).collect();
    let is_left = |name: &&String| {
        if let Some(number) = file::number_of(name) {
            return moved.contains(&number);
        }
        let named = name.strip_suffix(".new");
        let range = file::range_of(named.unwrap_or(name));
        range.is_some_and(|range| named.is_some() || !in_use.contains(&*merged::path_of(dir, range)))
    };
    let leftovers = names.iter().filter(is_left).chain(&trimmed).cloned().collect();
    let is_in_use = |m: &merged::Found| in_use.contains(&*merged::path_of(dir, m.merged.range()));
    Ok(Directory {
        merged: merged.found.into_iter().filter(is_in_use).collect(),
        segments,
        leftovers,
    })
}

impl Directory {
    /// Returns the locations and ends of the editlogs.
    pub(crate) fn layout(&self) -> Layout {
        let merged = self.segments.iter().filter(|s| s.lies.part.is_some());
        let ends = self.segments.iter().zip(self.segments.iter().skip(1));
        Layout {
            merged: merged.map(|s| (s.header.segment, s.lies.clone())).collect(),
            ends: ends
                .map(|(s, next)| (s.header.segment, next.header.previous_end.offset))
                .collect(),
            ..Layout::default()
        }
    }
}

/// The result of reading an editlog's own header block.
struct Block {
    /// The header, with the checksum of its block.
    header: Option<(SegmentHeader, u32)>,
    is_spoilt: bool,
    is_lost: bool,
}

impl Block {
    fn read(files: &dyn Files, lies: &Lies, number: u32) -> Result<Block, OpenError> {
        let path = &*lies.path;
        let lost = Block {
            header: None,
            is_spoilt: true,
            is_lost: true,
        };
        let file = match lies.open(files, Mode::Read) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(lost),
            Err(e) => return Err(OpenError::io("open", path)(e)),
        };
        match file::read_header(&*file, path, number) {
            Ok(read) => Ok(Block {
                header: Some(read),
                is_spoilt: false,
                is_lost: false,
            }),
            Err(OpenError::Rot { .. }) => {
                if file.len().map_err(OpenError::io("read", path))? < SEGMENT_HEADER_BYTES.into() {
                    return Ok(lost);
                }
                let mut block = vec![0; SEGMENT_HEADER_BYTES as usize];
                let read = file.read_at(&mut block, 0).map_err(OpenError::io("read", path))?;
                let header = SegmentHeader::decode_again(&block[..read]);
                Ok(Block {
                    header: header.filter(|h| h.segment == number).map(with_crc),
                    is_spoilt: true,
                    is_lost: false,
                })
            }
            // An unreadable block yields no header.
            Err(OpenError::Io { source, .. }) if is_unreadable(&source) => Ok(Block {
                is_lost: false,
                ..lost
            }),
            Err(e) => Err(e),
        }
    }
}

/// Returns a rebuilt header with the checksum of its block.
fn with_crc(header: SegmentHeader) -> (SegmentHeader, u32) {
    let (_, crc) = header.encode();
    (header, crc)
}

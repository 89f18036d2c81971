//! Finds a directory's editlogs, and rebuilds damaged or missing headers from their copies.

use crate::files::editlog;
use crate::files::layout::{EditlogLocation, Layout};
use crate::files::log_end::Witness;
use crate::files::merged::{self, FoundMergedFile};
use crate::record::error::{Failure, OpenError, SYNC, from_failure};
use crate::record::format::{EDITLOG_HEADER_BYTES, EditlogHeader, Position};
use crate::record::image::EditlogImage;
use redoubt_env::files::{File, Files, Mode, is_unreadable};
use redoubt_types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

/// An editlog that recovery found.
#[derive(Clone)]
pub(crate) struct FoundEditlog {
    pub(crate) header: EditlogHeader,
    pub(crate) crc: u32,
    pub(crate) location: EditlogLocation,
    /// Whether the header block is damaged, so that the header came from a copy.
    pub(crate) is_header_damaged: bool,
    /// Whether the file is missing, or ends within the header block.
    pub(crate) is_lost: bool,
}

impl FoundEditlog {
    /// Opens the editlog's file. It is not kept open, because a long journal has more files than a process may open.
    pub(crate) fn file(&self, files: &dyn Files) -> Result<Arc<dyn File>, OpenError> {
        let opened = self.location.open(files, Mode::Write);
        opened.map_err(OpenError::io("open", &self.location.path))
    }

    pub(crate) fn read(&self, files: &dyn Files) -> Result<Vec<u8>, OpenError> {
        match self.is_lost {
            true => Ok(Vec::new()),
            false => editlog::read_all(&*self.file(files)?, &self.location.path),
        }
    }

    pub(crate) fn read_best_effort(&self, files: &dyn Files) -> Result<Vec<u8>, OpenError> {
        match self.is_lost {
            true => Ok(Vec::new()),
            false => editlog::read_all_zeroing_unreadable(&*self.file(files)?, &self.location.path),
        }
    }

    /// Restores a damaged or lost header block, byte for byte.
    ///
    /// An existing block is overwritten in place. That is safe, because the block is damaged already, so a crash during the write cannot
    /// make it worse.
    pub(crate) fn restore_header(&self, files: &dyn Files, dir: &Path) -> Result<(), OpenError> {
        let (block, _) = self.header.encode();
        let write = |file: &dyn File, at| {
            file.write_at(&[IoSlice::new(&block)], at)
                .map_err(Failure::new("write the header of", &self.location.path))
        };
        if self.is_lost {
            let own_path = editlog::path_of(dir, self.header.editlog);
            let published = editlog::publish(files, dir, &own_path, None, |file| write(file, 0));
            return published.map(drop).map_err(from_failure);
        }
        let path = &self.location.path;
        let file = editlog::open(files, path, Mode::Write)?;
        write(&*file, self.location.file_offset(0))
            .and_then(|()| editlog::sync(&*file, &self.location.path))
            .map_err(from_failure)
    }

    pub(crate) fn image<'a>(&'a self, bytes: &'a [u8], witness: Position) -> EditlogImage<'a> {
        EditlogImage {
            is_lost: self.is_lost,
            known_durable: witness,
            ..EditlogImage::new(&self.header, self.crc, bytes)
        }
    }
}

/// The maximum number of missing editlog files that recovery tolerates. Recovery must rebuild the header of each missing editlog from a
/// copy, which is in the next editlog or in the file `end`.
const MISSING_EDITLOGS_MAX: usize = 8;

/// The files of a log that a directory holds.
pub(crate) struct LogFiles {
    /// The editlogs in order, each with a valid or rebuilt header.
    pub(crate) editlogs: Vec<FoundEditlog>,
    /// The merged files that hold some of these editlogs.
    pub(crate) merged: Vec<FoundMergedFile>,
    /// The names of the unused files that an interrupted merge or trim left behind.
    pub(crate) leftovers: Vec<String>,
}

/// Durably removes the files named in `leftovers`.
pub(crate) fn remove(files: &dyn Files, dir: &Path, leftovers: &[String]) -> Result<(), Failure> {
    for name in leftovers {
        editlog::remove(files, &dir.join(name))?;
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
    found: Vec<FoundMergedFile>,
    /// The files in which both copies of the table are damaged.
    damaged: Vec<((u32, u32), OpenError)>,
}

impl MergedFiles {
    /// Finds the merged files among `names`. `standalone` holds the numbers of the editlogs that have their own files.
    ///
    /// The search ignores a merged file if all of its editlogs also exist in other files. No data depends on such a merged file, because a
    /// merge removes the original files only after the merge has finished.
    fn find(
        files: &dyn Files,
        dir: &Path,
        names: &[String],
        standalone: &BTreeSet<u32>,
    ) -> Result<Self, OpenError> {
        let (mut merged, mut covered) = (MergedFiles::default(), standalone.clone());
        for range in merged::ranges(names) {
            if (range.0..=range.1).all(|n| covered.contains(&n)) {
                continue;
            }
            match merged::read_tables(files, dir, range) {
                Ok(found) => {
                    if found.is_whole() {
                        covered.extend(range.0..=range.1);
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
type MergedLocations = BTreeMap<u32, (EditlogLocation, (EditlogHeader, u32))>;

/// Chooses the file from which each editlog is read, in this order of preference:
///
/// 1. A merged file that holds the whole editlog. If there are several, the file with the most editlogs wins.
/// 2. The editlog's own file.
/// 3. A merged file that holds only a part of the editlog.
fn merged_locations(dir: &Path, merged: &[FoundMergedFile], standalone: &BTreeSet<u32>) -> MergedLocations {
    let (mut whole, mut partly) = (MergedLocations::new(), MergedLocations::new());
    for found in merged.iter().rev() {
        for (member, location) in found.merged.locations(dir) {
            let number = member.header.editlog;
            let has_all = location.part.is_some_and(|part| found.contains_part(part));
            let merged_locations = if has_all { &mut whole } else { &mut partly };
            let header = (member.header, member.header_crc);
            merged_locations.entry(number).or_insert((location, header));
        }
    }
    for (number, candidate) in partly {
        if !standalone.contains(&number) {
            whole.entry(number).or_insert(candidate);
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
) -> Result<LogFiles, OpenError> {
    let names = files.list(dir).map_err(OpenError::io("list", dir))?;
    let is_trimmed = |name: &&String| {
        let last = editlog::number_of(name).or_else(|| editlog::range_of(name).map(|(_, last)| last));
        last.is_some_and(|last| last < first)
    };
    let (trimmed, names): (Vec<String>, Vec<String>) = names.into_iter().partition(|n| is_trimmed(&n));
    let standalone: BTreeSet<u32> = names.iter().filter_map(|n| editlog::number_of(n)).collect();
    let merged = MergedFiles::find(files, dir, &names, &standalone)?;
    let merged_locations = merged_locations(dir, &merged.found, &standalone);
    let numbers = standalone.iter().chain(merged_locations.keys()).copied();
    let numbers: BTreeSet<u32> = numbers.filter(|n| *n >= first).collect();
    for (range, error) in merged.damaged {
        if !(range.0.max(first)..=range.1).all(|n| numbers.contains(&n)) {
            return Err(error);
        }
    }
    let last = numbers.last().copied().max(witness.map(|w| w.header.editlog));
    let last = last.unwrap_or(first).max(first);
    if (last - first) as usize >= numbers.len() + MISSING_EDITLOGS_MAX {
        let missing = (first..).find(|n| !numbers.contains(n)).unwrap_or(last);
        return Err(OpenError::Missing {
            path: editlog::path_of(dir, missing),
        });
    }
    let (mut locations, mut read) = (Vec::new(), Vec::new());
    for number in first..=last {
        let standalone = EditlogLocation::in_own_file(dir, number);
        let location = merged_locations
            .get(&number)
            .map_or_else(|| standalone.clone(), |(location, _)| location.clone());
        let block = HeaderBlock::read(files, &location, number)?;
        // An editlog that is missing from its merged file gets its own file again. The merged file must not grow, because its length shows
        // which editlogs it holds.
        locations.push(if block.is_lost { standalone } else { location });
        read.push(block);
    }
    // Go from the last editlog to the first, because each header holds a copy of the previous editlog's header.
    for at in (0..read.len()).rev() {
        let number = first + at as u32;
        if read[at].header.is_some() {
            continue;
        }
        let from_next_header = || {
            let (next, _) = read.get(at + 1)?.header?;
            let before = at.checked_sub(1).and_then(|before| read[before].header);
            next.rebuild_previous(before.map(|(header, crc)| header.header_copy(crc)))
        };
        let from_end_file = witness.map(|w| w.header).filter(|h| h.editlog == number);
        let from_table = merged_locations.get(&number).map(|(_, header)| *header);
        // Use the header from the merged file's table only if that header encodes to a block with the original block's checksum. The
        // editlog's first record stores the original checksum, so a block with another checksum would not match that record.
        let from_table = from_table.filter(|(header, crc)| header.encode().1 == *crc);
        read[at].header = from_table.or_else(|| from_next_header().or(from_end_file).map(with_crc));
    }
    let mut editlogs = Vec::new();
    for ((number, block), location) in (first..).zip(read).zip(locations) {
        let path = location.path.to_path_buf();
        let Some((header, crc)) = block.header else {
            return Err(match numbers.contains(&number) {
                true => OpenError::bad_header(path, number),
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
        if block.is_header_damaged {
            tracing::error!(
                "segment" = number,
                "an editlog's header is damaged or lost: the node rebuilds it from a copy"
            );
        }
        editlogs.push(FoundEditlog {
            crc,
            header,
            location,
            is_header_damaged: block.is_header_damaged,
            is_lost: block.is_lost,
        });
    }
    let moved = || editlogs.iter().filter(|s| s.location.part.is_some());
    let in_use: BTreeSet<_> = moved().map(|s| s.location.path.clone()).collect();
    let moved: BTreeSet<u32> = moved().map(|s| s.header.editlog).collect();
    let is_leftover = |name: &&String| {
        if let Some(number) = editlog::number_of(name) {
            return moved.contains(&number);
        }
        let named = name.strip_suffix(".new");
        let range = editlog::range_of(named.unwrap_or(name));
        range.is_some_and(|range| named.is_some() || !in_use.contains(&*merged::path_of(dir, range)))
    };
    let leftovers = names.iter().filter(is_leftover).chain(&trimmed);
    let leftovers = leftovers.cloned().collect();
    let is_in_use = |m: &FoundMergedFile| in_use.contains(&*merged::path_of(dir, m.merged.range()));
    Ok(LogFiles {
        merged: merged.found.into_iter().filter(is_in_use).collect(),
        editlogs,
        leftovers,
    })
}

impl LogFiles {
    /// Returns the locations and ends of the editlogs.
    pub(crate) fn layout(&self) -> Layout {
        let merged = self.editlogs.iter().filter(|s| s.location.part.is_some());
        let ends = self.editlogs.iter().zip(self.editlogs.iter().skip(1));
        Layout {
            merged: merged.map(|s| (s.header.editlog, s.location.clone())).collect(),
            ends: ends
                .map(|(s, next)| (s.header.editlog, next.header.previous_end.offset))
                .collect(),
            ..Layout::default()
        }
    }
}

/// The result of reading an editlog's own header block.
struct HeaderBlock {
    /// The header, with the checksum of its block.
    header: Option<(EditlogHeader, u32)>,
    is_header_damaged: bool,
    is_lost: bool,
}

impl HeaderBlock {
    fn read(files: &dyn Files, location: &EditlogLocation, number: u32) -> Result<HeaderBlock, OpenError> {
        let path = &*location.path;
        let lost = HeaderBlock {
            header: None,
            is_header_damaged: true,
            is_lost: true,
        };
        let file = match location.open(files, Mode::Read) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(lost),
            Err(e) => return Err(OpenError::io("open", path)(e)),
        };
        match editlog::read_header(&*file, path, number) {
            Ok(read) => Ok(HeaderBlock {
                header: Some(read),
                is_header_damaged: false,
                is_lost: false,
            }),
            Err(OpenError::Rot { .. }) => {
                if file.len().map_err(OpenError::io("read", path))? < EDITLOG_HEADER_BYTES.into() {
                    return Ok(lost);
                }
                let mut block = vec![0; EDITLOG_HEADER_BYTES as usize];
                let read = file.read_at(&mut block, 0).map_err(OpenError::io("read", path))?;
                let header = EditlogHeader::decode_damaged(&block[..read]);
                Ok(HeaderBlock {
                    header: header.filter(|h| h.editlog == number).map(with_crc),
                    is_header_damaged: true,
                    is_lost: false,
                })
            }
            // An unreadable block yields no header.
            Err(OpenError::Io { source, .. }) if is_unreadable(&source) => Ok(HeaderBlock {
                is_lost: false,
                ..lost
            }),
            Err(e) => Err(e),
        }
    }
}

/// Returns a rebuilt header with the checksum of its block.
fn with_crc(header: EditlogHeader) -> (EditlogHeader, u32) {
    (header, header.encode().1)
}

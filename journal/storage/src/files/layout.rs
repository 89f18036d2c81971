//! Tracks where each editlog is stored: in its own file, or as a part of a merged file.
//!
//! A merge may move an editlog while the log is in use, so readers look up the editlog's location here every time. An open file stays
//! readable after it is renamed or removed.

use super::editlog;
use super::merged::MergeTable;
use redoubt_env::files::{File, Files, Mode};
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::{Arc, Weak};

/// The location of one editlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EditlogLocation {
    pub(crate) path: Arc<Path>,
    /// The editlog's part of a merged file, or `None` if it has its own file.
    pub(crate) part: Option<Part>,
}

/// A part of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) from: u64,
    pub(crate) bytes: u32,
}

impl Part {
    /// Returns the byte offset just after this part.
    pub(crate) fn end(self) -> u64 {
        self.from + u64::from(self.bytes)
    }
}

impl EditlogLocation {
    /// Returns the location of an editlog or patch that has a file of its own.
    pub(crate) fn in_own_file(dir: &Path, number: u32) -> Self {
        EditlogLocation {
            path: editlog::path_of(dir, number).into(),
            part: None,
        }
    }

    pub(crate) fn open(&self, files: &dyn Files, mode: Mode) -> io::Result<Arc<dyn File>> {
        Ok(part_of(&files.open(&self.path, mode)?, self.part))
    }

    /// Converts `offset` within the editlog to an offset within the file.
    pub(crate) fn file_offset(&self, offset: u32) -> u64 {
        self.part.map_or(0, |part| part.from) + u64::from(offset)
    }
}

/// Returns a read-only view of `part` that reads like a whole file. If `part` is `None`, returns `file` itself.
pub(crate) fn part_of(file: &Arc<dyn File>, part: Option<Part>) -> Arc<dyn File> {
    let file = file.clone();
    match part {
        None => file,
        Some(part) => Arc::new(PartFile { file, part }),
    }
}

/// A part of a file that reads like a whole file. It is read-only, because an editlog in a merged file never grows.
struct PartFile {
    file: Arc<dyn File>,
    part: Part,
}

impl File for PartFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let remaining = u64::from(self.part.bytes).saturating_sub(pos);
        let len = remaining.min(buf.len() as u64) as usize;
        self.file.read_at(&mut buf[..len], self.part.from + pos)
    }

    fn write_at(&self, _bufs: &[IoSlice<'_>], _pos: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        let remaining = self.file.len()?.saturating_sub(self.part.from);
        Ok(remaining.min(self.part.bytes.into()))
    }

    fn set_len(&self, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn allocate(&self, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn taken(&self) -> io::Result<u64> {
        self.file.taken()
    }

    fn forget(&self, pos: u64, len: u64) {
        self.file.forget(self.part.from + pos, len);
    }
}

/// The locations of a log's editlogs.
#[derive(Clone, Default)]
pub(crate) struct Layout {
    /// The editlogs that are in merged files.
    pub(crate) merged: BTreeMap<u32, EditlogLocation>,
    /// The end of each sealed editlog, according to the next editlog's header.
    pub(crate) ends: BTreeMap<u32, u32>,
    /// The number of merges and trims so far.
    pub(crate) change_count: u64,
    /// The files that readers have opened, each with its editlog's number.
    pub(crate) opened: Vec<(u32, Weak<dyn File>)>,
}

impl Layout {
    /// Returns the location of editlog or patch `number` in `dir`.
    pub(crate) fn find(&self, dir: &Path, number: u32) -> EditlogLocation {
        let merged = self.merged.get(&number).cloned();
        merged.unwrap_or_else(|| EditlogLocation::in_own_file(dir, number))
    }

    /// Splits `editlogs`, which are in log order, into one group for each file.
    pub(crate) fn group_by_file<'a>(&self, editlogs: &'a [u32]) -> Vec<&'a [u32]> {
        let merged_path = |number: u32| self.merged.get(&number).map(|location| &location.path);
        let share_a_file = |a: &u32, b: &u32| merged_path(*a).is_some() && merged_path(*a) == merged_path(*b);
        editlogs.chunk_by(share_a_file).collect()
    }

    /// Forgets the editlogs before `editlog`.
    pub(crate) fn trim(&mut self, editlog: u32) {
        self.merged.retain(|number, _| *number >= editlog);
        self.ends.retain(|number, _| *number >= editlog);
        self.change_count += 1;
    }

    /// Whether a registered reader has the file of editlog `number` open.
    pub(crate) fn is_open(&self, number: u32) -> bool {
        let mut opened = self.opened.iter();
        opened.any(|(editlog_number, file)| *editlog_number == number && file.strong_count() > 0)
    }

    /// Records that the editlogs listed in `merged` are now in the merged file.
    pub(crate) fn record_merge(&mut self, dir: &Path, merged: &MergeTable) {
        for (member, location) in merged.locations(dir) {
            self.merged.insert(member.header.editlog, location);
        }
        self.change_count += 1;
    }
}

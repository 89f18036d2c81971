//! Drops older parts of the log from the operating system's page cache.
//!
//! The log keeps its newest records in its own memory, so only readers that are far behind read the files. By default, the system would
//! cache all written data until memory is full. It would then evict the pages of other programs, above all those of Redis. The log would
//! also always write to fresh pages, which costs several times as much as reusing pages.
//!
//! This module keeps no file open, because the disk space of a trimmed file is not freed while the file is open.

use super::editlog;
use redoubt_env::files::{Files, Mode};
use std::collections::VecDeque;
use std::path::Path;

/// How many of the log's newest bytes may stay in the page cache.
const KEPT_BYTES: u64 = 32 * 1024 * 1024;
/// How many bytes are dropped at a time.
const PART_BYTES: u64 = 1024 * 1024;

struct CachedRange {
    editlog: u32,
    from: u64,
    to: u64,
}

/// The synced bytes that may still be cached, oldest first.
#[derive(Default)]
pub(crate) struct CachedRanges {
    parts: VecDeque<CachedRange>,
    bytes: u64,
}

impl CachedRanges {
    /// Notes that bytes `from` to `to` of `editlog` in `dir` are synced, and drops the oldest cached bytes.
    pub(crate) fn record_sync(&mut self, files: &dyn Files, dir: &Path, editlog: u32, from: u64, to: u64) {
        self.bytes += to - from;
        match self.parts.back_mut() {
            Some(last) if last.editlog == editlog && last.to == from && last.to - last.from < PART_BYTES => {
                last.to = to;
            }
            _ => self.parts.push_back(CachedRange { editlog, from, to }),
        }
        while self.bytes > KEPT_BYTES
            && let Some(part) = self.parts.pop_front()
        {
            self.bytes -= part.to - part.from;
            // A missing file has been merged or trimmed.
            if let Ok(file) = files.open(&editlog::path_of(dir, part.editlog), Mode::Read) {
                file.forget(part.from, part.to - part.from);
            }
        }
    }
}

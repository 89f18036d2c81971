//! What the log no longer needs in the operating system's cache.
//!
//! The newest records are in the log's own memory, and a journal is read again only by who is far behind. Left alone, the
//! operating system would keep all that was written until its memory is full, and evict for it what others on the machine
//! use, Redis first of all; and the log itself would always write to pages that nobody has touched, which costs several
//! times what writing to used ones does.
//!
//! No file is held open for it: one that is trimmed meanwhile would keep its room.

use super::file;
use redoubt_env::files::{Files, Mode};
use std::collections::VecDeque;
use std::path::Path;

/// Bytes behind the log's end that the operating system may keep.
const KEPT_BYTES: u64 = 32 * 1024 * 1024;
/// Bytes that are given up at once.
const PART_BYTES: u64 = 1024 * 1024;

struct Part {
    segment: u32,
    from: u64,
    to: u64,
}

/// The synced bytes that may still be cached, oldest first.
#[derive(Default)]
pub(crate) struct Behind {
    parts: VecDeque<Part>,
    bytes: u64,
}

impl Behind {
    /// `from` to `to` of `segment`, whose file lies in `dir`, are synced.
    pub(crate) fn synced(&mut self, files: &dyn Files, dir: &Path, segment: u32, from: u64, to: u64) {
        self.bytes += to - from;
        match self.parts.back_mut() {
            Some(last) if last.segment == segment && last.to == from && last.to - last.from < PART_BYTES => {
                last.to = to;
            }
            _ => self.parts.push_back(Part { segment, from, to }),
        }
        while self.bytes > KEPT_BYTES
            && let Some(part) = self.parts.pop_front()
        {
            self.bytes -= part.to - part.from;
            // Merged or trimmed by now, if it is not there.
            if let Ok(file) = files.open(&file::path_of(dir, part.segment), Mode::Read) {
                file.forget(part.from, part.to - part.from);
            }
        }
    }
}

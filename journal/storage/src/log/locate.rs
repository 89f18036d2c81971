//! Finds and opens an editlog while the log is running. A merge may move the editlog to another file at any time.

use super::state::Shared;
use crate::files::layout::Lies;
use crate::mutex::lock;
use redoubt_env::files::{File, Files, Mode};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// Returns the location of editlog or patch `number` of the log in `dir`.
pub(crate) fn find(shared: &Mutex<Shared>, dir: &Path, number: u32) -> Lies {
    lock(shared).layout.find(dir, number)
}

/// Opens editlog or patch `number` of the log in `dir` for reading.
pub(crate) fn open(
    files: &dyn Files,
    shared: &Mutex<Shared>,
    dir: &Path,
    number: u32,
) -> io::Result<Arc<dyn File>> {
    loop {
        let lies = find(shared, dir, number);
        let opened = lies.open(files, Mode::Read);
        let layout = &mut lock(shared).layout;
        let is_still_there = layout.find(dir, number) == lies;
        match opened {
            // Use the file only if the editlog has not moved. If it has moved, the merge may have seen no reader, and may recycle the old
            // file.
            Ok(file) if is_still_there => {
                layout.opened.retain(|(_, file)| file.strong_count() > 0);
                layout.opened.push((number, Arc::downgrade(&file)));
                return Ok(file);
            }
            Err(e) if is_still_there || e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
    }
}

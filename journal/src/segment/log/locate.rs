//! Finds and opens a segment of a running log, whose files a merge may move meanwhile.

use super::state::Shared;
use crate::segment::files::layout::Lies;
use crate::segment::mutex::lock;
use redoubt_env::files::{File, Files, Mode};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// Where segment or patch `number` of a log in `dir` lies.
pub(crate) fn find(shared: &Mutex<Shared>, dir: &Path, number: u32) -> Lies {
    lock(shared).layout.find(dir, number)
}

/// Opens segment or patch `number` of a log in `dir`, for reading.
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
            // Else it may be moved and its file be used for something else, and nobody knows that it is read.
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

//! Finds and opens an editlog while the log is running. A merge may move the editlog to another file at any time.

use super::state::LogState;
use crate::mutex::lock;
use redoubt_env::files::{File, Files, Mode};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// Opens editlog or patch `number` of the log in `dir` for reading.
pub(crate) fn open(
    files: &dyn Files,
    shared: &Mutex<LogState>,
    dir: &Path,
    number: u32,
) -> io::Result<Arc<dyn File>> {
    loop {
        let location = lock(shared).layout.find(dir, number);
        let opened = location.open(files, Mode::Read);
        let layout = &mut lock(shared).layout;
        let has_not_moved = layout.find(dir, number) == location;
        match opened {
            // Use the file only if the editlog has not moved. Otherwise the merge that moved the editlog may not know about this reader,
            // and may recycle the old file.
            Ok(file) if has_not_moved => {
                layout.opened.retain(|(_, file)| file.strong_count() > 0);
                layout.opened.push((number, Arc::downgrade(&file)));
                return Ok(file);
            }
            Err(e) if has_not_moved || e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
    }
}

//! Wraps the files for the log's essential writes. A call that finds no space is retried until it succeeds.
//!
//! If the log stops admitting data in time, its preallocated spare files cover its own writes (`spares.rs`). This module handles the other
//! cases: a directory needs another block for a new name, a record is longer than its editlog, or another program takes space that was just
//! freed. The call first removes a spare. If that does not help, it waits for space. Meanwhile the node stays up, serves reads and reports
//! that it is full.
//!
//! A sync is never retried, regardless of its error. After a failed sync, the state of the earlier writes is unknown.

use super::spares::Space;
use redoubt_env::files::{DirLock, File, Files, Mode, Volume, is_no_room};
use std::io::{self, ErrorKind, IoSlice};
use std::path::Path;
use std::sync::Arc;

/// A file system whose calls wait for space.
pub(crate) struct PatientFiles {
    files: Arc<dyn Files>,
    space: Arc<Space>,
}

struct PatientFile {
    file: Arc<dyn File>,
    space: Arc<Space>,
}

/// Retries `call` until it finds space. The argument of `call` is true on a retry, because the failed attempt may have taken effect.
fn patiently<T>(space: &Space, mut call: impl FnMut(bool) -> io::Result<T>) -> io::Result<T> {
    let mut again = false;
    loop {
        let mut done = call(again);
        if matches!(&done, Err(e) if is_no_room(e.kind())) {
            match space.makes_way() {
                Ok(true) => {
                    again = true;
                    continue;
                }
                Ok(false) => {}
                Err(failure) => done = Err(failure.into()),
            }
        }
        if again {
            space.found_room();
        }
        return done;
    }
}

impl PatientFiles {
    pub(crate) fn new(files: Arc<dyn Files>, space: Arc<Space>) -> Self {
        PatientFiles { files, space }
    }
}

impl Files for PatientFiles {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn File>> {
        let opened = patiently(&self.space, |again| match self.files.open(path, mode) {
            Err(e) if again && e.kind() == ErrorKind::AlreadyExists => self.files.open(path, Mode::Write),
            opened => opened,
        });
        Ok(Arc::new(PatientFile {
            file: opened?,
            space: self.space.clone(),
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.files.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        patiently(&self.space, |_| self.files.create_dir(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        patiently(&self.space, |again| match self.files.rename(from, to) {
            Err(e) if again && e.kind() == ErrorKind::NotFound => Ok(()),
            renamed => renamed,
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        patiently(&self.space, |again| match self.files.remove(path) {
            Err(e) if again && e.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.sync_dir(dir)
    }

    fn volume(&self, dir: &Path) -> io::Result<Volume> {
        self.files.volume(dir)
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>> {
        self.files.lock_dir(dir)
    }
}

impl File for PatientFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        self.file.read_at(buf, pos)
    }

    fn write_at(&self, bufs: &[IoSlice<'_>], pos: u64) -> io::Result<()> {
        // A retry writes the same bytes at the same position, so it changes no written byte.
        patiently(&self.space, |_| self.file.write_at(bufs, pos))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        patiently(&self.space, |_| self.file.set_len(len))
    }

    /// Fails at once if space is short, because callers can work without preallocation.
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }

    fn taken(&self) -> io::Result<u64> {
        self.file.taken()
    }

    fn forget(&self, pos: u64, len: u64) {
        self.file.forget(pos, len);
    }
}

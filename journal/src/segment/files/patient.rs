//! Files for what the log can't do without: a call that finds no room is made again until it finds some, instead of failing.
//!
//! A log that takes no more data in time has room in hand for what it writes itself (`spares.rs`). This is for the rest: a directory
//! that needs one more block for a new name, a record that is longer than its segment, somebody else who takes what has just
//! become free. First a spare segment makes way. When that does not help, the call waits: the node stays up and is read, says that
//! it is full, and goes on once there is room.
//!
//! A sync is never made again, whatever it says: after a failed one nothing is known of what was written before it.

use super::spares::Space;
use redoubt_env::files::{DirLock, File, Files, Mode, Volume, is_no_room};
use std::io::{self, ErrorKind, IoSlice};
use std::path::Path;
use std::sync::Arc;

/// Files that wait for room.
pub(crate) struct PatientFiles {
    files: Arc<dyn Files>,
    space: Arc<Space>,
}

struct PatientFile {
    file: Arc<dyn File>,
    space: Arc<Space>,
}

/// Makes `call` until it finds room; it hears whether it is made again, since one that failed may have done what it was asked for.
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
        // The same bytes at the same place: nothing that was written is written over.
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

    /// Refused at once: whoever sets space aside can do without.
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

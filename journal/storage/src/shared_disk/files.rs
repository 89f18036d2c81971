//! Implements the file system of the named journals.
//!
//! A journal keeps its writable files for as long as it runs, but an idle journal should use no file descriptors. So each writable file is
//! wrapped in a handle that closes the file while the file is unused, and reopens the file on demand. A file that is opened for reading is
//! not wrapped, because the caller closes it soon. A caller MUST NOT open a file for writing while another thread renames or removes that
//! file.

use super::handles::Handles;
use crate::mutex::lock;
use redoubt_env::Env;
use redoubt_env::files::{DirLock, File, Files, Mode, Volume};
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(super) struct SharedFiles {
    files: Arc<dyn Files>,
    pub(super) handles: Arc<Handles>,
    locks: Arc<Locks>,
}

struct Locks {
    dirs: Mutex<BTreeSet<PathBuf>>,
    /// The lock on the parent directory, which keeps other processes out of all these directories.
    _parent: Box<dyn DirLock>,
}

struct LockInProcess {
    locks: Arc<Locks>,
    dir: PathBuf,
}

impl DirLock for LockInProcess {}

impl Drop for LockInProcess {
    fn drop(&mut self) {
        lock(&self.locks.dirs).remove(&self.dir);
    }
}

impl SharedFiles {
    pub(super) fn new(env: &Env, parent: Box<dyn DirLock>, close_every: Duration) -> io::Result<Self> {
        Ok(SharedFiles {
            files: env.files().clone(),
            handles: Handles::new(env, close_every)?,
            locks: Arc::new(Locks {
                dirs: Mutex::default(),
                _parent: parent,
            }),
        })
    }
}

impl Files for SharedFiles {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn File>> {
        Ok(match mode {
            Mode::Read => self.files.open(path, mode)?,
            Mode::Write | Mode::CreateNew => {
                self.handles.wrap(path, self.handles.open_with_retry(path, mode)?)
            }
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.files.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.create_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let moved = self.handles.detach(from);
        self.handles.detach(to);
        // A failed rename may still have taken effect, so the handles stay detached after an error.
        self.files.rename(from, to)?;
        self.handles.attach(moved, to);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.handles.detach(path);
        self.files.remove(path)
    }

    fn remove_large(&self, path: &Path) -> io::Result<()> {
        self.handles.detach(path);
        self.files.remove_large(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.handles.detach(dir);
        self.files.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.sync_dir(dir)
    }

    fn volume(&self, dir: &Path) -> io::Result<Volume> {
        self.files.volume(dir)
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>> {
        if !lock(&self.locks.dirs).insert(dir.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(LockInProcess {
            locks: self.locks.clone(),
            dir: dir.to_owned(),
        }))
    }

    fn lock_file(&self, path: &Path) -> io::Result<(Box<dyn DirLock>, [u64; 2])> {
        self.files.lock_file(path)
    }
}

//! Provides handles for writable files. A handle closes its file while the file is unused, and reopens it on demand.
//!
//! - A file closes only when all its writes are synced, because the kernel may forget a write error of a file that nobody has open.
//! - When a file's name is removed or replaced, its handle becomes *detached*. A detached handle keeps its file open, and never opens a
//!   newer file that has the same name.
//! - Reopening never creates a file. If another program removed the file, the call fails.

use crate::mutex::lock;
use crate::workers::RecurringJob;
use redoubt_env::Env;
use redoubt_env::files::{File, Mode};
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// The error numbers for "no file descriptor is left": in the whole system, and in this process.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;
/// How long `open_with_retry` waits for a free file descriptor. This is long enough for the other journals to close their unused files.
const DESCRIPTOR_TIMEOUT: Duration = Duration::from_secs(30);
const OPEN_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// All handles that are not detached.
pub(super) struct Handles {
    env: Env,
    /// All journals share this lock, so it is never held during I/O or while waiting for a handle.
    by_path: Mutex<BTreeMap<PathBuf, Vec<Weak<Handle>>>>,
    close_job: RecurringJob,
    close_every: Duration,
}

pub(super) struct Handle {
    handles: Arc<Handles>,
    /// Held during each call.
    descriptor: Mutex<Descriptor>,
}

struct Descriptor {
    /// `None` while the handle is detached.
    path: Option<PathBuf>,
    /// `None` while the file is closed.
    file: Option<Arc<dyn File>>,
    was_used: bool,
    is_synced: bool,
    sync_failed: bool,
}

/// Detached handles, each with its path relative to the detached file or directory.
type Detached = Vec<(PathBuf, Arc<Handle>)>;

impl Handles {
    pub(super) fn new(env: &Env, close_every: Duration) -> io::Result<Arc<Self>> {
        let handles = Arc::new(Handles {
            env: env.clone(),
            by_path: Mutex::default(),
            close_job: RecurringJob::new(env),
            close_every,
        });
        let weak = Arc::downgrade(&handles);
        let close = move || (weak.upgrade()?.close_unused() > 0).then_some(close_every);
        handles.close_job.assign(close)?;
        Ok(handles)
    }

    /// Wraps `file`, which was just opened at `path`.
    pub(super) fn wrap(self: &Arc<Self>, path: &Path, file: Arc<dyn File>) -> Arc<dyn File> {
        let handle = Arc::new(Handle {
            handles: self.clone(),
            descriptor: Mutex::new(Descriptor {
                path: None,
                file: Some(file),
                was_used: true,
                // The file may have unsynced writes, which a killed process left in the page cache.
                is_synced: false,
                sync_failed: false,
            }),
        });
        self.register(&handle, path.to_owned());
        handle
    }

    fn register(&self, handle: &Arc<Handle>, path: PathBuf) {
        lock(&handle.descriptor).path = Some(path.clone());
        lock(&self.by_path)
            .entry(path)
            .or_default()
            .push(Arc::downgrade(handle));
        self.close_job.wake_within(self.close_every);
    }

    /// Detaches the handles of `path` and of all files below it.
    pub(super) fn detach(&self, path: &Path) -> Detached {
        let mut detached = Detached::new();
        for (name, handles) in lock(&self.by_path).range_mut(path.to_owned()..) {
            let Ok(rest) = name.strip_prefix(path) else { break };
            let alive = handles.drain(..).filter_map(|handle| handle.upgrade());
            detached.extend(alive.map(|handle| (rest.to_owned(), handle)));
        }
        for (_, handle) in &detached {
            let mut descriptor = lock(&handle.descriptor);
            // If this fails, the handle's next call fails too.
            drop(self.reopen(&mut descriptor));
            descriptor.path = None;
        }
        detached
    }

    /// Reattaches detached handles whose file or directory is now called `path`.
    pub(super) fn attach(&self, detached: Detached, path: &Path) {
        for (rest, handle) in detached {
            self.register(&handle, path.iter().chain(&rest).collect());
        }
    }

    fn reopen(&self, descriptor: &mut Descriptor) -> io::Result<Arc<dyn File>> {
        descriptor.was_used = true;
        if let Some(file) = &descriptor.file {
            return Ok(file.clone());
        }
        let path = descriptor.path.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let file = self.open_with_retry(path, Mode::Write)?;
        self.close_job.wake_within(self.close_every);
        Ok(descriptor.file.insert(file).clone())
    }

    /// Opens a file. If no file descriptor is free, it waits and retries. An error would count as a failed write, which closes the journal
    /// on this node.
    pub(super) fn open_with_retry(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn File>> {
        let until = self.env.now().plus(DESCRIPTOR_TIMEOUT);
        loop {
            match self.env.files().open(path, mode) {
                Err(e) if matches!(e.raw_os_error(), Some(ENFILE | EMFILE)) && self.env.now() < until => {
                    self.env.block(OPEN_RETRY_INTERVAL)
                }
                opened => return opened,
            }
        }
    }

    /// Closes the files that were not used since the last call. Returns how many stay open.
    pub(super) fn close_unused(&self) -> usize {
        let mut all = Vec::new();
        lock(&self.by_path).retain(|_, handles| {
            handles.retain(|handle| handle.strong_count() > 0);
            all.extend(handles.iter().cloned());
            !handles.is_empty()
        });
        let alive = all.iter().filter_map(Weak::upgrade);
        alive.filter(|handle| !handle.close_if_unused()).count()
    }
}

impl Handle {
    /// Closes the file if it is synced and unused. Returns whether it is now closed.
    fn close_if_unused(&self) -> bool {
        let Ok(mut descriptor) = self.descriptor.try_lock() else {
            return false;
        };
        let was_used = std::mem::take(&mut descriptor.was_used);
        if !was_used && descriptor.is_synced && descriptor.path.is_some() {
            descriptor.file = None;
        }
        descriptor.file.is_none()
    }

    fn read<T>(&self, call: impl FnOnce(&dyn File) -> io::Result<T>) -> io::Result<T> {
        let mut descriptor = lock(&self.descriptor);
        call(&*self.handles.reopen(&mut descriptor)?)
    }

    fn change(&self, call: impl FnOnce(&dyn File) -> io::Result<()>) -> io::Result<()> {
        let mut descriptor = lock(&self.descriptor);
        descriptor.is_synced = false;
        call(&*self.handles.reopen(&mut descriptor)?)
    }
}

impl File for Handle {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        self.read(|file| file.read_at(buf, pos))
    }

    fn write_at(&self, bufs: &[IoSlice<'_>], pos: u64) -> io::Result<()> {
        self.change(|file| file.write_at(bufs, pos))
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut descriptor = lock(&self.descriptor);
        let synced = self.handles.reopen(&mut descriptor)?.sync_data();
        descriptor.sync_failed |= synced.is_err();
        descriptor.is_synced = !descriptor.sync_failed;
        synced
    }

    fn len(&self) -> io::Result<u64> {
        self.read(|file| file.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(|file| file.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.change(|file| file.allocate(len))
    }

    fn taken(&self) -> io::Result<u64> {
        self.read(|file| file.taken())
    }

    fn forget(&self, pos: u64, len: u64) {
        if let Ok(file) = self.handles.reopen(&mut lock(&self.descriptor)) {
            file.forget(pos, len);
        }
    }
}

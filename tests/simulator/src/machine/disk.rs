//! Gives [`SimFiles`] a speed. A thread waits during each sync, so other work goes on, and a crash can come in between.

use super::host::Host;
use super::{memory, random, thread};
use redoubt_env::files::{DirLock, File, Files, Mode, Volume};
use redoubt_env::sim_files::SimFiles;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// A disk. Clones share it.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) files: SimFiles,
    /// Distinguishes this disk from a disk that replaces it.
    number: u64,
    /// The usual time of a sync, in microseconds.
    sync_micros: Arc<AtomicU64>,
}

impl Disk {
    pub(crate) fn new(sync_time: Duration) -> Self {
        let number = random::draw(random::Random::next);
        // The real file system has this planted bug in its own code.
        let files = match redoubt_env::planted::on("no_fdatasync") {
            true => SimFiles::with_noop_sync(number),
            false => SimFiles::new(number),
        };
        let sync_micros = Arc::new(AtomicU64::new(sync_time.as_micros() as u64));
        Disk {
            files,
            number,
            sync_micros,
        }
    }

    /// Returns the file system for a process on `host`.
    pub(super) fn mount_on(&self, host: Host) -> Arc<dyn Files> {
        self.files.put(Path::new(BOOT_ID), host.boot_id().as_bytes());
        Arc::new(self.clone())
    }

    pub(crate) fn set_sync_time(&self, sync_time: Duration) {
        self.sync_micros
            .store(sync_time.as_micros() as u64, Ordering::Relaxed);
    }

    pub(crate) fn power_cut(&self) {
        self.files.power_cut(random::draw(random::Random::next));
    }

    /// Runs `sync` at some moment within the time that a sync takes.
    fn sync(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let usual = self.sync_micros.load(Ordering::Relaxed);
        pause(random::draw(|random| random.micros(usual / 2..=usual)));
        let result = memory::charge_to(None, sync);
        pause(random::draw(|random| random.micros(usual / 8..=usual)));
        result
    }
}

/// A disk call of a task takes no time, because a runtime can't be suspended.
fn pause(time: Duration) {
    if thread::is_running() {
        thread::wait(None, time);
    }
}

impl Files for Disk {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(DiskFile(self.files.open(path, mode)?, self.clone())))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.files.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.create_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.remove_dir(dir)
    }

    fn make_private(&self, dir: &Path) -> io::Result<()> {
        self.files.make_private(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.sync(|| self.files.sync_dir(dir))
    }

    fn volume(&self, dir: &Path) -> io::Result<Volume> {
        self.files.volume(dir)
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>> {
        self.files.lock_dir(dir)
    }

    fn lock_file(&self, path: &Path) -> io::Result<(Box<dyn DirLock>, [u64; 2])> {
        if self.files.contents(path).is_none() {
            self.files.put(path, b"");
        }
        Ok((self.files.lock_dir(path)?, [self.number, 1]))
    }
}

struct DiskFile(Arc<dyn File>, Disk);

impl File for DiskFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        self.0.read_at(buf, pos)
    }

    fn write_at(&self, bufs: &[IoSlice<'_>], pos: u64) -> io::Result<()> {
        memory::charge_to(None, || self.0.write_at(bufs, pos))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.1.sync(|| self.0.sync_data())
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        memory::charge_to(None, || self.0.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.0.allocate(len)
    }

    fn taken(&self) -> io::Result<u64> {
        self.0.taken()
    }

    fn forget(&self, _pos: u64, _len: u64) {}
}

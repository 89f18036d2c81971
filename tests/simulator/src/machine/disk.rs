//! Makes each sync of [`SimFiles`] take time. The calling thread waits meanwhile, so other work goes on, and a crash can interrupt the
//! sync.

use super::host::Host;
use super::steps::{self, Step};
use super::{memory, process, random, thread};
use redoubt_env::blocking::lock;
use redoubt_env::files::{DirLock, File, Files, Mode, Volume};
use redoubt_env::sim_files::SimFiles;
use std::cell::Cell;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

const MERGED_FILE_MAGIC: &[u8] = b"RDBTMERG";

/// Receives a host, the path at which it opened a file, and the bytes that it has just synced to that file.
type SyncObserver = fn(Host, &Path, &[u8]);

thread_local! {
    static ON_SYNC: Cell<SyncObserver> = const { Cell::new(|_, _, _| {}) };
}

pub(crate) fn observe_syncs(observer: SyncObserver) {
    ON_SYNC.set(observer);
}

/// A disk. Clones share it.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) files: SimFiles,
    /// Distinguishes this disk from a disk that replaces it.
    pub(crate) number: u64,
    condition: Arc<Mutex<Condition>>,
}

#[derive(Default)]
struct Condition {
    /// The usual time of a sync.
    sync_time: Duration,
    /// The exact time that a fault adds to each sync.
    sync_delay: Duration,
    is_hung: bool,
    read_time: Duration,
    /// The sum of the times of all syncs so far.
    time_in_syncs: Duration,
    garbles_merges: bool,
    refuses_bases: bool,
    is_copy: bool,
    is_troubled: bool,
    is_damaged: bool,
}

impl Disk {
    pub(crate) fn new(sync_time: Duration) -> Self {
        let number = random::draw("disks", random::Random::next);
        // The planted bug `no_fdatasync` skips every sync of a file's data. The bug's code is in the real implementation of `File`, which a
        // simulated disk does not use. So the simulated disk must imitate the bug.
        let files = match redoubt_env::planted::on("no_fdatasync") {
            true => SimFiles::with_noop_sync(number),
            false => SimFiles::new(number),
        };
        let condition = Arc::new(Mutex::new(Condition {
            sync_time,
            ..Condition::default()
        }));
        Disk {
            files,
            number,
            condition,
        }
    }

    /// Notes that a fault may delay or refuse a write.
    pub(crate) fn mark_troubled(&self) {
        lock(&self.condition).is_troubled = true;
    }

    pub(crate) fn is_troubled(&self) -> bool {
        let condition = lock(&self.condition);
        condition.is_troubled || condition.is_damaged
    }

    /// Notes that a fault changes a file, or makes a read fail.
    pub(crate) fn mark_damaged(&self) {
        lock(&self.condition).is_damaged = true;
    }

    pub(crate) fn is_damaged(&self) -> bool {
        lock(&self.condition).is_damaged
    }

    /// Returns the file system for a process on `host`.
    pub(super) fn mount_on(&self, host: Host) -> Arc<dyn Files> {
        self.files.put(Path::new(BOOT_ID), host.boot_id().as_bytes());
        Arc::new(self.clone())
    }

    pub(crate) fn set_sync_time(&self, sync_time: Duration) {
        lock(&self.condition).sync_time = sync_time;
    }

    pub(crate) fn set_sync_delay(&self, sync_delay: Duration) {
        lock(&self.condition).sync_delay = sync_delay;
    }

    /// No sync ends while the disk hangs.
    pub(crate) fn set_hung(&self, is_hung: bool) {
        lock(&self.condition).is_hung = is_hung;
    }

    pub(crate) fn set_read_time(&self, read_time: Duration) {
        lock(&self.condition).read_time = read_time;
    }

    pub(crate) fn set_garbles_merges(&self, garbles_merges: bool) {
        lock(&self.condition).garbles_merges = garbles_merges;
    }

    pub(crate) fn set_refuses_bases(&self, refuses_bases: bool) {
        lock(&self.condition).refuses_bases = refuses_bases;
    }

    /// Copies all files of `original` at one moment, as a volume's snapshot does.
    pub(crate) fn copy_from(&self, original: &Disk) {
        lock(&self.condition).is_copy = true;
        for path in original.files.paths() {
            let dirs = Vec::from_iter(path.ancestors().skip(1));
            dirs.iter().rev().for_each(|dir| drop(self.files.create_dir(dir)));
            self.files
                .put(&path, &original.files.contents(&path).unwrap_or_default());
        }
    }

    pub(crate) fn is_copy(&self) -> bool {
        lock(&self.condition).is_copy
    }

    pub(crate) fn power_cut(&self) {
        self.files
            .power_cut(random::draw(("power cut", self.number), random::Random::next));
    }

    /// Returns how much of the time until `at` the disk has not spent in syncs. Later and parallel syncs make the result too small.
    pub(crate) fn idle_time_until(&self, at: Duration) -> Duration {
        at.saturating_sub(lock(&self.condition).time_in_syncs)
    }

    /// Runs `sync` at some moment within the time that a sync takes.
    fn sync(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let usual = lock(&self.condition).sync_time.as_micros() as u64;
        let wait = |least| {
            let time = random::draw(("sync", self.number), |random| random.micros(least..=usual));
            lock(&self.condition).time_in_syncs += time;
            pause(time);
        };
        wait(usual / 2);
        let delay = lock(&self.condition).sync_delay;
        pause(delay);
        while lock(&self.condition).is_hung && thread::is_running() {
            pause(Duration::from_millis(250));
        }
        let result = memory::charge_to(None, sync);
        wait(usual / 8);
        result
    }
}

/// Waits for `time` if the caller is a simulated thread. Returns at once if the caller is an async task, because the simulator can't
/// suspend the runtime that runs the task.
fn pause(time: Duration) {
    if thread::is_running() && !time.is_zero() {
        thread::wait(None, time);
    }
}

impl Files for Disk {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn File>> {
        if mode == Mode::CreateNew {
            steps::note(Step::FileName);
            if lock(&self.condition).refuses_bases && path.extension().is_some_and(|it| it == "part") {
                super::count("a disk has no room for a base");
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        let file = self.files.open(path, mode)?;
        // A killed process may have written any of the file's bytes without a sync. So all of these bytes count as unsynced.
        let contents = || self.files.contents(path).filter(|_| mode == Mode::Write);
        Ok(Arc::new(DiskFile {
            file,
            disk: self.clone(),
            path: path.to_owned(),
            unsynced: Mutex::new(memory::charge_to(None, contents).unwrap_or_default()),
        }))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.files.list(dir)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.files.create_dir(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        steps::note(Step::FileName);
        self.files.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        steps::note(Step::FileName);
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

struct DiskFile {
    file: Arc<dyn File>,
    disk: Disk,
    path: PathBuf,
    /// The bytes that this handle's next sync covers.
    unsynced: Mutex<Vec<u8>>,
}

impl DiskFile {
    /// Flips a bit in the middle of a write to a merged file, if the disk has that fault.
    fn garble_if_merged(&self, bufs: &[IoSlice<'_>], pos: u64) -> io::Result<()> {
        if lock(&self.disk.condition).garbles_merges
            && let Some(buf) = bufs.first().filter(|buf| pos > 0 && buf.len() > 1024)
            && self
                .disk
                .files
                .contents(&self.path)
                .is_some_and(|bytes| bytes.starts_with(MERGED_FILE_MAGIC))
        {
            super::count("a merged file is garbled");
            let middle = buf.len() / 2;
            self.file
                .write_at(&[IoSlice::new(&[buf[middle] ^ 1])], pos + middle as u64)?;
        }
        Ok(())
    }
}

impl File for DiskFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let read_time = lock(&self.disk.condition).read_time;
        pause(read_time);
        self.file.read_at(buf, pos)
    }

    fn write_at(&self, bufs: &[IoSlice<'_>], pos: u64) -> io::Result<()> {
        memory::charge_to(None, || {
            self.file.write_at(bufs, pos)?;
            self.garble_if_merged(bufs, pos)?;
            let mut unsynced = lock(&self.unsynced);
            bufs.iter().for_each(|buf| unsynced.extend_from_slice(buf));
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.sync(|| {
            self.file.sync_data()?;
            let host = process::current_host();
            ON_SYNC.get()(host, &self.path, &std::mem::take(&mut *lock(&self.unsynced)));
            Ok(())
        })
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        memory::charge_to(None, || self.file.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file.allocate(len)
    }

    fn taken(&self) -> io::Result<u64> {
        self.file.taken()
    }

    fn forget(&self, pos: u64, len: u64) {
        memory::charge_to(None, || self.file.forget(pos, len));
    }
}

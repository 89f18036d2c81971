//! The file seam. All calls block: only a storage thread makes them.

use redoubt_types::limits::PASSWORD_BYTES_MAX;
use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, IoSlice, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::{Mutex, PoisonError};

/// An open file. All positions and lengths are bytes.
#[expect(
    clippy::len_without_is_empty,
    reason = "a file's length is asked of the system and may fail"
)]
pub trait File: Send + Sync {
    /// Reads at `pos` into `buf`, as much as there is; returns the bytes read, fewer than asked for only at
    /// the end of the file.
    ///
    /// # Errors
    /// What the operating system says.
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize>;

    /// Writes all of `bufs`, one behind the other, at `pos`. Not durable before [`File::sync_data`] returns.
    ///
    /// # Errors
    /// What the operating system says; any prefix may have been written then.
    fn write_at(&self, bufs: &[IoSlice<'_>], pos: u64) -> io::Result<()>;

    /// Makes every earlier write durable (`fdatasync`).
    ///
    /// # Errors
    /// After an error nothing is known of any unsynced write, and a second call proves nothing: the caller
    /// MUST stop writing to this file for good.
    fn sync_data(&self) -> io::Result<()>;

    /// The file's length.
    ///
    /// # Errors
    /// What the operating system says.
    fn len(&self) -> io::Result<u64>;

    /// Cuts the file or extends it by a hole. What was set aside behind the new end is given back, unless the file grew.
    ///
    /// # Errors
    /// What the operating system says.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Has the file system set space aside for the first `len` bytes, so that writing them can't fail for want of it. The
    /// file's length stays as it is. Does nothing where a file system can't do that.
    ///
    /// # Errors
    /// What the operating system says. The file MAY keep all the blocks that there were until then: see [`set_aside`].
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Bytes that the file takes of its volume, with what was set aside for it.
    ///
    /// # Errors
    /// What the operating system says.
    fn taken(&self) -> io::Result<u64>;

    /// These bytes, which are durable, will hardly be read soon: the operating system need not keep them in memory. A hint.
    fn forget(&self, pos: u64, len: u64);
}

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// For reading; it must exist.
    Read,
    /// For reading and writing; it must exist.
    Write,
    /// For reading and writing; it must not exist.
    CreateNew,
}

/// The volume that a directory lies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// Bytes that can still be written, as far as the file system tells; a quota may allow fewer.
    pub free: u64,
    /// All of its bytes.
    pub total: u64,
    /// Its file system writes new blocks where others overwrite, so that space can't be set aside: its name.
    pub copies_on_write: Option<&'static str>,
}

/// A held directory lock; dropping it lets go.
pub trait DirLock: Send + Sync {}

/// A file system.
pub trait Files: Send + Sync {
    /// Opens `path`.
    ///
    /// # Errors
    /// `NotFound`, `AlreadyExists`, or what the operating system says.
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn File>>;

    /// Names of the entries of `dir`, sorted.
    ///
    /// # Errors
    /// `NotFound`, or what the operating system says.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Makes `dir` and its parents, if they are missing. They are durable when this returns, also those that an
    /// interrupted call or somebody else made just before.
    ///
    /// # Errors
    /// What the operating system says.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Puts `from` in the place of `to`, atomically; durable after [`Files::sync_dir`].
    ///
    /// # Errors
    /// What the operating system says.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file; durable after [`Files::sync_dir`].
    ///
    /// # Errors
    /// What the operating system says.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory and all that is in it; durable after [`Files::sync_dir`] of its parent. Not atomic.
    ///
    /// # Errors
    /// What the operating system says; `Unsupported` where directories can't be removed.
    fn remove_dir(&self, _dir: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Makes creations, renames and removals in `dir` durable.
    ///
    /// # Errors
    /// What the operating system says.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// The volume of `dir`, which exists.
    ///
    /// # Errors
    /// What the operating system says.
    fn volume(&self, dir: &Path) -> io::Result<Volume>;

    /// Locks `dir` against other processes.
    ///
    /// # Errors
    /// `WouldBlock` when another process holds it.
    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>>;

    /// Locks the file at `path` against other processes; it is made if it is missing. Returns what tells it from every other file that there
    /// is as long as somebody has it open: a copy of it has another number.
    ///
    /// # Errors
    /// `WouldBlock` when another process holds it, `Unsupported` where files have no numbers.
    fn lock_file(&self, _path: &Path) -> io::Result<(Box<dyn DirLock>, [u64; 2])> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Reads all of a small file.
///
/// # Errors
/// When it has more than `bytes_max`, or what the operating system says.
pub fn read_small(files: &dyn Files, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let file = files.open(path, Mode::Read)?;
    let mut bytes = vec![0; bytes_max + 1];
    let mut len = 0;
    while len < bytes.len() {
        match file.read_at(&mut bytes[len..], len as u64)? {
            0 => break,
            n => len += n,
        }
    }
    if len > bytes_max {
        return Err(io::Error::other(format!("it has more than {bytes_max} bytes")));
    }
    bytes.truncate(len);
    Ok(bytes)
}

/// Puts a file that only its owner can read in the place of `path`.
///
/// # Errors
/// What the operating system says.
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    let new = PathBuf::from(name);
    match fs::remove_file(&new) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&new)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&new, path)
}

/// Reads all of a file that a process needs before it has an environment, front to back: it may be a pipe.
///
/// # Errors
/// When it has more than `bytes_max`, or what the operating system says.
pub fn read_through(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?
        .take(bytes_max as u64 + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        return Err(io::Error::other(format!("it has more than {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// Returns `text` without the byte order mark that some editors put at the start of a file.
pub fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

/// Reads a file that holds one line, a password. A byte order mark is no part of the password, but spaces are.
///
/// # Errors
/// When it holds none, or more than one line, or what the operating system says.
pub fn read_password(files: &dyn Files, path: &Path) -> io::Result<String> {
    let bytes = read_small(files, path, PASSWORD_BYTES_MAX)?;
    if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
        return Err(io::Error::other("the file is in UTF-16; save it as UTF-8"));
    }
    let text = str::from_utf8(without_bom(&bytes)).map_err(io::Error::other)?;
    let password = text.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        return Err(io::Error::other("the file is empty"));
    }
    if password.contains('\n') {
        return Err(io::Error::other("the file has more than one line"));
    }
    if password.trim() != password {
        warn_of_space(path);
    }
    Ok(password.to_owned())
}

/// Warns once for each file, because some files are read for every request.
fn warn_of_space(path: &Path) {
    static WARNED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    if warned.insert(path.to_owned()) {
        tracing::warn!(
            "the secret in {} begins or ends with a space, which counts as part of it; remove the space if it is a mistake",
            path.display()
        );
    }
}

/// Whether an error of this kind says that there is no room for what was to be written: the volume is full (`ENOSPC`), its
/// inodes are used up (`ENOSPC` too), or a quota is reached (`EDQUOT`). Nothing else decides that.
pub const fn is_no_room(kind: io::ErrorKind) -> bool {
    matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Sets space aside for the first `len` bytes of `file`, which lies in `dir`: all of it or nothing. ext4 keeps every block that it
/// found before it refuses, and with them all that the volume had left.
///
/// # Errors
/// As of [`File::allocate`]. What had been set aside behind the file's end may be given back too then.
pub fn set_aside(files: &dyn Files, dir: &Path, file: &dyn File, len: u64) -> io::Result<()> {
    let volume = files.volume(dir)?;
    // Asked first: a refused call takes, for a moment, what others on the volume need. Some file systems tell nothing of theirs.
    if volume.total > 0 && len.saturating_sub(file.taken()?) > volume.free {
        return Err(rustix::io::Errno::NOSPC.into());
    }
    file.allocate(len)
        .map_err(|refusal| match file.len().and_then(|len| file.set_len(len)) {
            // A caller goes on after a lack of space, but must not go on with a file that the disk can't change.
            Err(failure) if !is_no_room(failure.kind()) => failure,
            _ => refusal,
        })
}

/// Whether `error` says that the disk can't give back what it was given (`EIO`).
pub fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error())
}

/// The machine's file system.
pub struct RealFiles;

/// How much longer a sync takes on a disk that a test makes slow.
const SLOW_DISK_TURN: std::time::Duration = std::time::Duration::from_millis(700);

struct RealFile(fs::File);
struct RealLock(#[expect(dead_code, reason = "held open: closing it releases the lock")] fs::File);

impl DirLock for RealLock {}

impl File for RealFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buf.len() {
            match self.0.read_at(&mut buf[done..], pos + done as u64) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(done)
    }

    fn write_at(&self, bufs: &[IoSlice<'_>], mut pos: u64) -> io::Result<()> {
        // One pwritev per call in the common case; a short write goes on buffer by buffer.
        let mut written = match rustix::io::pwritev(&self.0, bufs, pos) {
            Ok(n) => n,
            Err(rustix::io::Errno::INTR) => 0,
            Err(e) => return Err(e.into()),
        };
        for buf in bufs {
            if written >= buf.len() {
                written -= buf.len();
            } else {
                self.0.write_all_at(&buf[written..], pos + written as u64)?;
                written = 0;
            }
            pos += buf.len() as u64;
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        if crate::planted::on("no_fdatasync") {
            return Ok(());
        }
        if crate::planted::held("slow_disk") {
            std::thread::sleep(SLOW_DISK_TURN);
        }
        self.0.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        if crate::planted::held("full_disk") {
            return Err(rustix::io::Errno::NOSPC.into());
        }
        match rustix::fs::fallocate(&self.0, rustix::fs::FallocateFlags::KEEP_SIZE, 0, len) {
            Ok(()) | Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }

    fn taken(&self) -> io::Result<u64> {
        // Blocks of 512 bytes, whatever those of the file system are.
        Ok(self.0.metadata()?.blocks() * 512)
    }

    fn forget(&self, pos: u64, len: u64) {
        // Nothing depends on it.
        let _ = rustix::fs::fadvise(
            &self.0,
            pos,
            std::num::NonZeroU64::new(len),
            rustix::fs::Advice::DontNeed,
        );
    }
}

/// The name of a file system that never overwrites, by what `statfs` calls it.
const fn copies_on_write(kind: u64) -> Option<&'static str> {
    // As of the kernel's linux/magic.h, and the sources of those that are not in there.
    match kind as u32 {
        0x9123_683e => Some("btrfs"),
        0x2fc1_2fc1 => Some("ZFS"),
        0xca45_1a4e => Some("bcachefs"),
        0x0000_3434 => Some("NILFS2"),
        0xf2f5_2010 => Some("F2FS"),
        _ => None,
    }
}

impl Files for RealFiles {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn File>> {
        let file = match mode {
            Mode::Read => fs::File::open(path)?,
            Mode::Write => fs::OpenOptions::new().read(true).write(true).open(path)?,
            Mode::CreateNew => fs::OpenOptions::new()
                .read(true)
                .write(true)
                .create_new(true)
                .open(path)?,
        };
        Ok(Arc::new(RealFile(file)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)?;
        for parent in dir.ancestors().skip(1).filter(|p| !p.as_os_str().is_empty()) {
            match self.sync_dir(parent) {
                // One that we may not read we did not make; and some file systems have nothing to sync.
                Err(e)
                    if !matches!(
                        e.kind(),
                        io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput
                    ) =>
                {
                    return Err(e);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn volume(&self, dir: &Path) -> io::Result<Volume> {
        let told = rustix::fs::statvfs(dir)?;
        let kind = rustix::fs::statfs(dir)?.f_type;
        Ok(Volume {
            free: told.f_bavail.saturating_mul(told.f_frsize),
            total: told.f_blocks.saturating_mul(told.f_frsize),
            copies_on_write: copies_on_write(kind as u64),
        })
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>> {
        self.lock_file(&dir.join("LOCK")).map(|(lock, _)| lock)
    }

    fn lock_file(&self, path: &Path) -> io::Result<(Box<dyn DirLock>, [u64; 2])> {
        let file = fs::OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path)?;
        rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)?;
        let is = file.metadata()?;
        Ok((Box::new(RealLock(file)), [is.dev(), is.ino()]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_loses_its_byte_order_mark_and_keeps_its_spaces() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |content: &[u8]| {
            fs::write(file.path(), content).unwrap();
            read_password(&RealFiles, file.path()).map_err(|error| error.to_string())
        };
        assert_eq!(read("\u{feff}secret\r\n".as_bytes()).unwrap(), "secret");
        assert_eq!(read(b"secret \n").unwrap(), "secret ");
        assert_eq!(read("\u{feff}\n".as_bytes()).unwrap_err(), "the file is empty");
        assert!(read(b"\xff\xfes\0").unwrap_err().contains("UTF-16"));
    }

    #[test]
    fn a_full_volume_and_a_quota_are_both_no_room() {
        for errno in [rustix::io::Errno::NOSPC, rustix::io::Errno::DQUOT] {
            assert!(is_no_room(io::Error::from(errno).kind()), "{errno}");
        }
        assert!(!is_no_room(io::Error::from(rustix::io::Errno::IO).kind()));
    }

    #[test]
    fn a_volume_tells_its_room() {
        let dir = tempfile::tempdir().unwrap();
        let volume = RealFiles.volume(dir.path()).unwrap();
        assert!(volume.free <= volume.total && volume.total > 0, "{volume:?}");
        assert_eq!(copies_on_write(0x9123_683e), Some("btrfs"));
        assert_eq!(copies_on_write(0xef53), None, "ext4");
    }

    #[test]
    fn a_directory_is_made_with_its_parents_and_again() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("a/b/c");
        RealFiles.create_dir(&deep).unwrap();
        RealFiles.create_dir(&deep).unwrap();
        assert_eq!(RealFiles.list(&dir.path().join("a/b")).unwrap(), ["c"]);
        RealFiles.open(&dir.path().join("file"), Mode::CreateNew).unwrap();
        assert!(RealFiles.create_dir(&dir.path().join("file/d")).is_err());
    }
}

//! Defines the interface to the file system, and implements it for the real machine. All calls block, so a running service makes them
//! only on storage threads, or through [`Env::on_file_thread`](crate::Env::on_file_thread).

use redoubt_types::limits::PASSWORD_BYTES_MAX;
use rustix::fs::Advice;
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, IoSlice, Read};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// An open file. All positions and lengths are bytes.
#[expect(
    clippy::len_without_is_empty,
    reason = "a file's length is asked of the system and may fail"
)]
pub trait File: Send + Sync {
    /// Reads from `pos` into `buf` and returns the number of bytes read. A read is short only at the end of the file.
    ///
    /// # Errors
    /// When the system call fails.
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize>;

    /// Writes all of `bufs` consecutively at `pos`. The bytes are not durable until [`File::sync_data`] returns.
    ///
    /// # Errors
    /// When the system call fails. Any prefix of the bytes may have been written.
    fn write_at(&self, bufs: &[IoSlice<'_>], pos: u64) -> io::Result<()>;

    /// Makes every earlier write durable (`fdatasync`).
    ///
    /// # Errors
    /// When the sync fails. The state of all unsynced writes is then unknown, and a second call proves nothing. The caller MUST never write
    /// to this file again.
    fn sync_data(&self) -> io::Result<()>;

    /// Returns the file's length.
    ///
    /// # Errors
    /// When the system call fails.
    fn len(&self) -> io::Result<u64>;

    /// Shortens the file, or extends it with a hole. If `len` is at most the current length, the call also frees the preallocated space
    /// after the new end.
    ///
    /// # Errors
    /// When the system call fails.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Preallocates the first `len` bytes, so that writing them can't fail for lack of space. The file's length does not change. Does
    /// nothing if the file system can't preallocate.
    ///
    /// # Errors
    /// When the system call fails. The file MAY then occupy all blocks that were free on the volume: see [`set_aside`].
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Returns the bytes that the file occupies on its volume, including preallocated space.
    ///
    /// # Errors
    /// When the system call fails.
    fn taken(&self) -> io::Result<u64>;

    /// Hints that the operating system may drop these durable bytes from memory, because they are unlikely to be read soon. A `len` of 0
    /// means the rest of the file.
    fn forget(&self, pos: u64, len: u64);

    /// Makes the writes of an earlier process durable, and makes later reads come from the disk.
    ///
    /// If a sync of that process has failed, Linux has kept the unwritten pages in memory and marked them as clean. No later sync writes
    /// them, so they must not be read as durable data.
    ///
    /// # Errors
    /// When the sync fails.
    fn sync_and_forget(&self) -> io::Result<()> {
        self.sync_data()?;
        if !crate::planted::on("unwritten_pages_are_read") {
            self.forget(0, 0);
        }
        Ok(())
    }
}

/// How to open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing.
    Write,
    /// Creates a file for reading and writing. The file must not exist yet.
    CreateNew,
}

/// The volume that holds a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// Free bytes, as the file system reports them. A quota may allow fewer.
    pub free: u64,
    /// The volume's size in bytes.
    pub total: u64,
    /// The file system's name, if it is copy-on-write. Such a file system never overwrites a block, so preallocation does not work.
    pub copies_on_write: Option<&'static str>,
}

/// A lock on a directory. Dropping it releases the lock.
pub trait DirLock: Send + Sync {}

/// A file system.
pub trait Files: Send + Sync {
    /// Opens `path`.
    ///
    /// # Errors
    /// `NotFound` when `mode` needs an existing file and there is none. `AlreadyExists` when `mode` needs a new file and one exists.
    /// Another error when the system call fails for another reason.
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn File>>;

    /// Works like [`Mode::CreateNew`], but only this process's user may open the file. The default suits a file system without users.
    ///
    /// # Errors
    /// The same as for [`Files::open`].
    fn create_private(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open(path, Mode::CreateNew)
    }

    /// Returns the sorted names of the entries of `dir`.
    ///
    /// # Errors
    /// `NotFound` when `dir` is missing, or another error when the system call fails.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Creates `dir` and any missing parents, and makes them durable. It also makes these directories durable if they exist already,
    /// because an interrupted call or another process may have just created them.
    ///
    /// # Errors
    /// When a system call fails.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Renames `from` to `to`, and atomically replaces any file there. The change is durable after [`Files::sync_dir`].
    ///
    /// # Errors
    /// When the system call fails.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. The removal is durable after [`Files::sync_dir`].
    ///
    /// # Errors
    /// When the system call fails.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a file that may have gigabytes. Its name is gone at once. Its space may be freed later and in steps, so that the syncs of
    /// other files don't wait. A reader that still has the file open may then find it shortened.
    ///
    /// # Errors
    /// When the system call fails.
    fn remove_large(&self, path: &Path) -> io::Result<()> {
        self.remove(path)
    }

    /// Removes a directory and its contents, not atomically. The removal is durable after [`Files::sync_dir`] of the parent.
    ///
    /// # Errors
    /// When a system call fails. `Unsupported` if this implementation can't remove directories.
    fn remove_dir(&self, _dir: &Path) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    /// Lets only this process's user enter `dir`.
    ///
    /// # Errors
    /// When the system call fails.
    fn make_private(&self, dir: &Path) -> io::Result<()> {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o700))
    }

    /// Makes creations, renames and removals in `dir` durable.
    ///
    /// # Errors
    /// When a system call fails.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Describes the volume that holds `dir`. The directory must exist.
    ///
    /// # Errors
    /// When a system call fails.
    fn volume(&self, dir: &Path) -> io::Result<Volume>;

    /// Locks `dir` against other processes.
    ///
    /// # Errors
    /// `WouldBlock` when another process holds it.
    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>>;

    /// Locks the file at `path` against other processes, and creates the file if it is missing. Returns the lock, and the file's device and
    /// inode numbers. These numbers identify the file while it is open. A copy of the file has different numbers.
    ///
    /// # Errors
    /// `WouldBlock` when another process holds the lock. `Unsupported` if this implementation has no such numbers.
    fn lock_file(&self, _path: &Path) -> io::Result<(Box<dyn DirLock>, [u64; 2])> {
        Err(ErrorKind::Unsupported.into())
    }
}

/// Turns a missing file into `None`.
///
/// # Errors
/// When `result` is any other error.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Removes a file if it exists. The removal is durable after [`Files::sync_dir`].
///
/// # Errors
/// When the system call fails for another reason.
pub fn remove_if_present(files: &dyn Files, path: &Path) -> io::Result<()> {
    if_found(files.remove(path)).map(drop)
}

/// Reads the last `bytes_max` bytes of `file`, or the whole file if it is shorter.
///
/// # Errors
/// When the file can't be read.
pub fn read_end(file: &dyn File, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; bytes_max as usize];
    let read = file.read_at(&mut bytes, file.len()?.saturating_sub(bytes_max))?;
    bytes.truncate(read);
    Ok(bytes)
}

/// Reads all of a small file.
///
/// # Errors
/// When the file can't be read, or has more than `bytes_max` bytes.
pub fn read_small(files: &dyn Files, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let file = files.open(path, Mode::Read)?;
    let (mut bytes, mut len) = (Vec::new(), 0);
    while len <= bytes_max {
        // The files in /proc report no length, so the buffer grows with the data.
        bytes.resize((2 * len).max(4096).min(bytes_max + 1), 0);
        match file.read_at(&mut bytes[len..], len as u64)? {
            0 => break,
            n => len += n,
        }
    }
    bytes.truncate(len);
    check_size(bytes, bytes_max)
}

/// Replaces `path` atomically with a file that only its owner can read. After a crash, the file has its old or its new content.
///
/// # Errors
/// When a system call fails.
pub fn write_private(files: &dyn Files, path: &Path, content: &[u8]) -> io::Result<()> {
    let new = path.with_added_extension("new");
    remove_if_present(files, &new)?;
    let file = files.create_private(&new)?;
    file.write_at(&[IoSlice::new(content)], 0)?;
    file.sync_data()?;
    files.rename(&new, path)
}

/// Reads a whole file without an `Env`, for a process that has not created its `Env` yet. Reads sequentially, because the file may be a
/// pipe.
///
/// # Errors
/// When the file can't be read, or has more than `bytes_max` bytes.
pub fn read_through(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?
        .take(bytes_max as u64 + 1)
        .read_to_end(&mut bytes)?;
    check_size(bytes, bytes_max)
}

fn check_size(bytes: Vec<u8>, bytes_max: usize) -> io::Result<Vec<u8>> {
    if bytes.len() > bytes_max {
        return Err(io::Error::other(format!(
            "the file has more than {bytes_max} bytes"
        )));
    }
    Ok(bytes)
}

/// Decodes a file that a person has saved: UTF-8, or UTF-16 with a byte order mark. Every line then ends with `\n`. Invalid bytes become
/// [`char::REPLACEMENT_CHARACTER`], so a caller can accept them in a comment and refuse them in a value.
pub fn decode_text(bytes: &[u8]) -> String {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    // Files that were joined have a mark in each part.
    text.replace('\u{feff}', "")
        .replace("\r\n", "\n")
        .replace('\r', "\n")
}

/// Works like [`decode_text`], for a file in which every character counts.
///
/// # Errors
/// When the file has another encoding.
pub fn decode_exact_text(bytes: &[u8]) -> io::Result<String> {
    let text = decode_text(bytes);
    match text.contains(['\0', char::REPLACEMENT_CHARACTER]) {
        true => Err(io::Error::other("it is not UTF-8 text: save the file as UTF-8")),
        false => Ok(text),
    }
}

/// Reads a password from a file that has one line. A byte order mark is not part of the password, but spaces are.
///
/// # Errors
/// When the file can't be read, is empty, is too long, is not UTF-8, or has more than one line.
pub fn read_password(files: &dyn Files, path: &Path) -> io::Result<String> {
    let text = decode_exact_text(&read_small(files, path, PASSWORD_BYTES_MAX)?)?;
    let password = text.trim_end_matches('\n');
    if password.is_empty() {
        return Err(io::Error::other("the file is empty"));
    }
    if password.contains('\n') {
        return Err(io::Error::other("the file has more than one line"));
    }
    if password.trim() != password {
        warn_about_whitespace(path);
    }
    Ok(password.to_owned())
}

/// Warns that a secret begins or ends with a space. Warns only once per file, because some files are read for every request.
fn warn_about_whitespace(path: &Path) {
    static WARNED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    let mut warned = WARNED.lock().unwrap_or_else(PoisonError::into_inner);
    if warned.insert(path.to_owned()) {
        tracing::warn!(
            "the secret in {} begins or ends with a space, which counts as part of it; remove the space if it is a mistake",
            path.display()
        );
    }
}

/// Whether this kind of error means a lack of space: the volume is full or out of inodes (`ENOSPC`), or a quota is reached (`EDQUOT`). No
/// other code classifies these errors.
pub const fn is_out_of_space(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Preallocates the first `len` bytes of `file`, which is in `dir`. If the allocation fails, this function frees the part that was
/// allocated. Otherwise ext4 would keep those blocks, and the volume would stay full.
///
/// # Errors
/// When there is not enough space or [`File::allocate`] fails. If earlier calls preallocated space beyond the file's end, that space may
/// then be freed too.
pub fn set_aside(files: &dyn Files, dir: &Path, file: &dyn File, len: u64) -> io::Result<()> {
    let volume = files.volume(dir)?;
    // Check the free space first, because a failed allocation briefly takes space that other users of the volume need. Skip the check on
    // file systems that report no size.
    if volume.total > 0 && len.saturating_sub(file.taken()?) > volume.free {
        return Err(Errno::NOSPC.into());
    }
    file.allocate(len)
        .map_err(|refusal| match file.len().and_then(|len| file.set_len(len)) {
            // The truncation failed too, and not for lack of space, so the disk can't change this file. Return the truncation's error, so
            // that the caller stops using the file. The allocation's error might report only a lack of space, and the caller would then
            // keep using the file.
            Err(failure) if !is_out_of_space(failure.kind()) => failure,
            _ => refusal,
        })
}

/// Whether `error` means that the disk can't read the stored data (`EIO`).
pub fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::IO.raw_os_error())
}

/// The machine's file system.
pub struct RealFiles;

/// The extra time that a sync takes when a test slows the disk down.
const SLOW_DISK_DELAY: std::time::Duration = std::time::Duration::from_millis(700);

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
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(done)
    }

    fn write_at(&self, bufs: &[IoSlice<'_>], mut pos: u64) -> io::Result<()> {
        // One pwritev is usually enough. After a short write, the rest is written buffer by buffer.
        let mut written = match rustix::io::pwritev(&self.0, bufs, pos) {
            Ok(n) => n,
            Err(Errno::INTR) => 0,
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
            std::thread::sleep(SLOW_DISK_DELAY);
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
            return Err(Errno::NOSPC.into());
        }
        match rustix::fs::fallocate(&self.0, rustix::fs::FallocateFlags::KEEP_SIZE, 0, len) {
            Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }

    fn taken(&self) -> io::Result<u64> {
        // The count is in units of 512 bytes, whatever the file system's block size.
        Ok(self.0.metadata()?.blocks() * 512)
    }

    fn forget(&self, pos: u64, len: u64) {
        // This is only a hint, so a failure does not matter.
        let _ = rustix::fs::fadvise(&self.0, pos, NonZeroU64::new(len), Advice::DontNeed);
    }
}

/// Returns the name of a copy-on-write file system, given its `statfs` type.
const fn copies_on_write(kind: u64) -> Option<&'static str> {
    // The numbers come from the kernel's linux/magic.h, or else from the file system's own sources.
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
        let file = OpenOptions::new()
            .read(true)
            .write(mode != Mode::Read)
            .create_new(mode == Mode::CreateNew)
            .open(path)?;
        Ok(Arc::new(RealFile(file)))
    }

    fn create_private(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        Ok(Arc::new(RealFile(options.open(path)?)))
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
                // Ignore two errors. `PermissionDenied` means that this process may not read the parent, so this process did not create it.
                // `InvalidInput` means that the file system can't sync a directory.
                Err(e) if matches!(e.kind(), ErrorKind::PermissionDenied | ErrorKind::InvalidInput) => {}
                synced => synced?,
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

    fn remove_large(&self, path: &Path) -> io::Result<()> {
        crate::large_files::remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn volume(&self, dir: &Path) -> io::Result<Volume> {
        let stats = rustix::fs::statvfs(dir)?;
        let kind = rustix::fs::statfs(dir)?.f_type;
        Ok(Volume {
            free: stats.f_bavail.saturating_mul(stats.f_frsize),
            total: stats.f_blocks.saturating_mul(stats.f_frsize),
            copies_on_write: copies_on_write(kind as u64),
        })
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn DirLock>> {
        self.lock_file(&dir.join("LOCK")).map(|(lock, _)| lock)
    }

    fn lock_file(&self, path: &Path) -> io::Result<(Box<dyn DirLock>, [u64; 2])> {
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path)?;
        rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)?;
        let metadata = file.metadata()?;
        Ok((Box::new(RealLock(file)), [metadata.dev(), metadata.ino()]))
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
        assert_eq!(read(b"\xff\xfes\0\r\0\n\0").unwrap(), "s");
        for other in [&b"caf\xe9"[..], b"s\0e\0"] {
            assert!(read(other).unwrap_err().contains("save the file as UTF-8"));
        }
    }

    #[test]
    fn a_full_volume_and_a_reached_quota_both_count_as_out_of_space() {
        for errno in [Errno::NOSPC, Errno::DQUOT] {
            assert!(is_out_of_space(io::Error::from(errno).kind()), "{errno}");
        }
        assert!(!is_out_of_space(io::Error::from(Errno::IO).kind()));
    }

    #[test]
    fn a_volume_reports_its_space() {
        let dir = tempfile::tempdir().unwrap();
        let volume = RealFiles.volume(dir.path()).unwrap();
        assert!(volume.free <= volume.total && volume.total > 0, "{volume:?}");
        assert_eq!(copies_on_write(0x9123_683e), Some("btrfs"));
        assert_eq!(copies_on_write(0xef53), None, "ext4");
    }

    #[test]
    fn create_dir_creates_parents_and_can_be_repeated() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("a/b/c");
        RealFiles.create_dir(&deep).unwrap();
        RealFiles.create_dir(&deep).unwrap();
        assert_eq!(RealFiles.list(&dir.path().join("a/b")).unwrap(), ["c"]);
        RealFiles.open(&dir.path().join("file"), Mode::CreateNew).unwrap();
        assert!(RealFiles.create_dir(&dir.path().join("file/d")).is_err());
    }
}

//! Removes a large file, and frees its space in steps on another thread.
//!
//! A file system may need seconds to free gigabytes, above all if it is mounted with `discard`. Meanwhile each sync on that disk waits, and
//! so does the journal.

use crate::blocking::lock;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;

/// One step frees this many bytes.
const STEP_BYTES: u64 = 16 * 1024 * 1024;
/// A file up to this size is freed at once.
const SMALL_BYTES_MAX: u64 = 4 * STEP_BYTES;
/// The pause after a step is this many times as long as the step. So the syncs have the disk for most of the time.
const PAUSE_FACTOR: u32 = 3;

/// The `statfs` types of ext4, XFS, overlayfs and tmpfs. Other file systems, such as sshfs, may not count a file's names.
const COUNT_NAMES: [u32; 4] = [0xef53, 0x5846_5342, 0x794c_7630, 0x0102_1994];

/// A process frees one file at a time.
static FREEING: Mutex<()> = Mutex::new(());

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    if let Some(file) = unlink(path)? {
        // Closing the file frees the space that the steps have left.
        let thread = std::thread::Builder::new().name("free-space".to_owned());
        let _detached = thread.spawn(move || free_in_steps(&file));
    }
    Ok(())
}

/// Removes the name `path`. Returns the file if it is large.
fn unlink(path: &Path) -> io::Result<Option<File>> {
    let is_large = fs::symlink_metadata(path)?.len() > SMALL_BYTES_MAX;
    let file = is_large.then(|| OpenOptions::new().write(true).open(path));
    fs::remove_file(path)?;
    Ok(file.and_then(Result::ok))
}

/// Shortens a file that has no name any more.
fn free_in_steps(file: &File) -> io::Result<()> {
    let kind = rustix::fs::fstatfs(file)?.f_type as u32;
    if !COUNT_NAMES.contains(&kind) || file.metadata()?.nlink() > 0 {
        return Ok(());
    }
    let _turn = lock(&FREEING);
    let mut len = file.metadata()?.len();
    while len > 0 {
        len = len.saturating_sub(STEP_BYTES);
        let began = Instant::now();
        file.set_len(len)?;
        std::thread::sleep(began.elapsed() * PAUSE_FACTOR);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE_BYTES: u64 = SMALL_BYTES_MAX + 1;

    #[test]
    fn a_large_file_loses_its_name_at_once_and_its_bytes_later() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = dir.path().join("base.rdb");
        File::create(&path).unwrap().set_len(LARGE_BYTES).unwrap();
        let file = unlink(&path).unwrap().unwrap();
        assert!(!path.exists());
        assert_eq!(file.metadata().unwrap().len(), LARGE_BYTES);
        free_in_steps(&file).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 0);

        File::create(&path).unwrap().set_len(SMALL_BYTES_MAX).unwrap();
        assert!(unlink(&path).unwrap().is_none());
        assert_eq!(remove(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_file_with_another_name_keeps_its_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let [backup, hard, symbolic] = ["backup", "hard", "symbolic"].map(|name| dir.path().join(name));
        File::create(&backup).unwrap().set_len(LARGE_BYTES).unwrap();
        fs::hard_link(&backup, &hard).unwrap();
        std::os::unix::fs::symlink(&backup, &symbolic).unwrap();
        for link in [hard, symbolic] {
            if let Some(file) = unlink(&link).unwrap() {
                free_in_steps(&file).unwrap();
            }
            assert!(!link.exists());
        }
        assert_eq!(fs::metadata(&backup).unwrap().len(), LARGE_BYTES);
    }
}

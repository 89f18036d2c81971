//! Reads and writes whole small files: the CLI's own state, and files in /proc.
//!
//! The calls block, like all methods of [`Files`]. The CLI needs no storage thread, because a few microseconds don't matter here.

use redoubt_env::files::{Files, Mode, read_small};
use std::io::{self, IoSlice};
use std::path::Path;

/// The maximum size of a file that is read. The expected files have a few KB, and an unexpected one must not fill the memory.
const FILE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Reads all of `path` without relying on its length, which is 0 for files in /proc.
///
/// # Errors
/// When the file can't be read, such as `NotFound`, or when it exceeds 16 MiB.
pub(crate) fn read(files: &dyn Files, path: &Path) -> io::Result<Vec<u8>> {
    read_small(files, path, FILE_BYTES_MAX)
}

/// Works like [`read`], and replaces invalid UTF-8.
pub(crate) fn read_text(files: &dyn Files, path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&read(files, path)?).into_owned())
}

/// Creates the file `path` with `content`. It is durable once its directory is synced.
///
/// # Errors
/// When the file exists (`AlreadyExists`) or can't be written.
pub(crate) fn write_new(files: &dyn Files, path: &Path, content: &[u8]) -> io::Result<()> {
    let file = files.open(path, Mode::CreateNew)?;
    file.write_at(&[IoSlice::new(content)], 0)?;
    file.sync_data()
}

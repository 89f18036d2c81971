//! Removes the directory of a named journal's copy.

use redoubt_env::files::Files;
use std::io;
use std::path::{Path, PathBuf};

/// The suffix of a directory that is being removed.
pub(super) const DELETED: &str = ".deleted";

/// Removes the copy in `dir`. The directory is renamed first, so that a crash never leaves half a copy to be opened.
pub(super) fn remove(files: &dyn Files, dir: &Path) -> io::Result<()> {
    let mut deleted = dir.as_os_str().to_owned();
    deleted.push(DELETED);
    let deleted = PathBuf::from(deleted);
    match files.rename(dir, &deleted) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        renamed => renamed?,
    }
    files.sync_dir(dir.parent().unwrap_or(dir))?;
    files.remove_dir(&deleted)
}

//! Restricts access to the files that this process creates.

use rustix::fs::Mode;
use rustix::process::umask;

/// Denies other users access to every file and directory that this process creates from now on. The owner and the Unix group keep their
/// access.
///
/// The umask also covers the files of libraries and of child processes, such as a scratch server. Call this before the process starts a
/// thread that creates files.
pub fn close_new_files_to_others() {
    let inherited = umask(Mode::RWXO);
    umask(inherited | Mode::RWXO);
}

//! Keeps a node's directory usable by its owner, when root has written to it.

use crate::failure::Failure;
use redoubt_env::Env;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

/// Gives root's files and directories in `dir` to the owner of `dir`. Does nothing unless this process runs as root.
pub(super) fn return_to_owner(env: &Env, dir: &Path) -> Result<(), Failure> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let given = fs::metadata(dir).and_then(|owner| match owner.uid() {
        0 => Ok(()),
        user => give(env, dir, user, owner.gid()),
    });
    given.map_err(Failure::at("give its owner the new files in", dir))
}

fn give(env: &Env, dir: &Path, user: u32, group: u32) -> io::Result<()> {
    for name in env.files().list(dir)? {
        let path = dir.join(&name);
        let found = fs::symlink_metadata(&path)?;
        let is_dir = found.is_dir() && name != "lost+found";
        // A link may lead to a file outside the directory.
        if found.uid() == 0 && (is_dir || (found.is_file() && found.nlink() == 1)) {
            lchown(&path, Some(user), Some(group))?;
        }
        if is_dir {
            give(env, &path, user, group)?;
        }
    }
    Ok(())
}

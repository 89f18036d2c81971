//! Creates and removes the directories of scratch servers.
//!
//! A directory is in use as long as its lock is held. If a replay is killed, the next replay removes its leftover server and directory.

use redoubt_env::Env;
use redoubt_env::files::{DirLock, Files};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The prefix of a scratch directory's name.
const PREFIX: &str = "redoubt-scratch-";
/// The number of attempts to remove the directory of a server that is exiting.
const REMOVALS_MAX: u32 = 50;

/// A private, locked directory. Dropping it removes the directory.
pub(crate) struct WorkDir {
    pub(crate) env: Env,
    pub(crate) path: PathBuf,
    _lock: Box<dyn DirLock>,
}

impl WorkDir {
    /// Creates a new directory below `parent`.
    pub(crate) fn create(env: &Env, parent: &Path) -> io::Result<Self> {
        let files = env.files();
        loop {
            let path = parent.join(format!("{PREFIX}{:016x}", env.random_nonzero()));
            files.create_dir(&path)?;
            let lock = files.lock_dir(&path);
            let lock = lock.and_then(|lock| files.make_private(&path).map(|()| lock));
            let env = env.clone();
            match lock.inspect_err(|_| remove(&env, &path)) {
                // Another process has taken the unlocked directory for an orphan.
                Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::WouldBlock) => {}
                lock => return lock.map(|_lock| WorkDir { env, path, _lock }),
            }
        }
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        let path = self.path.clone();
        self.env.clean_up(move |env| {
            // An orphan is not removed in this way, because another user of the host may have made it, and may replace it with a link.
            let names = env.files().list(&path).unwrap_or_default();
            for rdb in names.iter().filter(|name| name.ends_with(".rdb")) {
                let _removed_with_the_directory = env.files().remove_large(&path.join(rdb));
            }
            remove(env, &path);
        });
    }
}

/// Removes a directory and its contents. It retries, because a server that was just killed may still create a file.
fn remove(env: &Env, dir: &Path) {
    for _ in 0..REMOVALS_MAX {
        match env.files().remove_dir(dir) {
            Err(e) if e.kind() == ErrorKind::DirectoryNotEmpty => {}
            Err(e) if e.kind() == ErrorKind::NotFound => return,
            Err(e) => {
                return tracing::warn!(dir = %dir.display(), "can't remove a scratch server's directory: {e}");
            }
            Ok(()) => return,
        }
    }
}

/// Kills the scratch servers below `dir` whose replay is gone, and removes their directories.
pub(super) fn remove_orphans(env: &Env, dir: &Path) {
    let names = env.files().list(dir).unwrap_or_default();
    let dirs = names
        .iter()
        .filter(|n| n.starts_with(PREFIX))
        .map(|name| dir.join(name));
    for dir in dirs.filter(|dir| !dir.is_symlink()) {
        match env.files().lock_dir(&dir) {
            Ok(_lock) => {
                for pid in processes_in(env.files().as_ref(), &dir) {
                    tracing::info!(
                        pid,
                        "killing a scratch server that an earlier replay left running"
                    );
                    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
                        // The process may have just exited.
                        let _gone = kill_process(pid, Signal::KILL);
                    }
                }
                remove(env, &dir);
            }
            Err(e) if e.kind() == ErrorKind::WouldBlock => {}
            Err(e) => {
                tracing::warn!(dir = %dir.display(), "can't check whether a scratch server's directory is still in use: {e}")
            }
        }
    }
}

/// Returns the processes whose working directory is `dir`.
fn processes_in(files: &dyn Files, dir: &Path) -> Vec<u32> {
    let Ok(dir) = std::fs::canonicalize(dir) else {
        return Vec::new();
    };
    let pids = files.list(Path::new("/proc")).unwrap_or_default();
    let pids = pids.iter().filter_map(|name| name.parse::<u32>().ok());
    pids.filter(|pid| std::fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd == dir))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_env::files::Mode;

    #[test]
    fn an_orphan_is_removed_but_a_link_is_not_followed() {
        let (env, parent) = (Env::real(), tempfile::tempdir().unwrap());
        let (files, path) = (env.files(), |name: &str| parent.path().join(name));
        for dir in ["backups", "redoubt-scratch-orphan"].map(path) {
            files.create_dir(&dir).unwrap();
            files.open(&dir.join("dump.rdb"), Mode::CreateNew).unwrap();
        }
        std::os::unix::fs::symlink(path("backups"), path("redoubt-scratch-link")).unwrap();
        remove_orphans(&env, parent.path());
        assert_eq!(
            files.list(parent.path()).unwrap(),
            ["backups", "redoubt-scratch-link"]
        );
        assert_eq!(files.list(&path("backups")).unwrap(), ["dump.rdb"]);
    }
}

//! Creates and removes the directories of scratch servers.
//!
//! A directory is in use as long as its lock is held. If a replay is killed, the next replay removes its leftover server and directory.

use redoubt_env::Env;
use redoubt_env::files::{DirLock, File, Files, Mode};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The prefix of a scratch directory's name.
const PREFIX: &str = "redoubt-scratch-";
/// The number of attempts to remove the directory of a server that is exiting.
const REMOVALS_MAX: u32 = 50;
/// A file system may need seconds to free the space of a file that is larger than this.
const LARGE_BYTES: u64 = 64 * 1024 * 1024;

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
        // The space of a removed file is freed when the file is closed. This thread must not wait for that, because it feeds the replicas.
        let large = open_large_rdbs(self.env.files().as_ref(), &self.path);
        remove(&self.env, &self.path);
        if !large.is_empty() {
            let _closed_here_on_failure = self.env.spawn_thread("rdb-remove", move || drop(large));
        }
    }
}

fn open_large_rdbs(files: &dyn Files, dir: &Path) -> Vec<Arc<dyn File>> {
    let names = files.list(dir).unwrap_or_default();
    let rdbs = names.iter().filter(|name| name.ends_with(".rdb"));
    let opened = rdbs.filter_map(|name| files.open(&dir.join(name), Mode::Read).ok());
    Vec::from_iter(opened.filter(|file| file.len().is_ok_and(|bytes| bytes > LARGE_BYTES)))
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
pub(crate) fn remove_orphans(env: &Env, dir: &Path) {
    let names = env.files().list(dir).unwrap_or_default();
    for name in names.iter().filter(|n| n.starts_with(PREFIX)) {
        let dir = dir.join(name);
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

    #[test]
    fn a_large_rdb_is_opened_for_its_removal_and_its_name_is_gone_at_once() {
        let (env, parent) = (Env::real(), tempfile::tempdir().unwrap());
        let dir = WorkDir::create(&env, parent.path()).unwrap();
        for (name, bytes) in [("small.rdb", 1), ("large.rdb", LARGE_BYTES + 1)] {
            let file = env.files().open(&dir.path.join(name), Mode::CreateNew).unwrap();
            file.set_len(bytes).unwrap();
        }
        let opened = open_large_rdbs(env.files().as_ref(), &dir.path);
        let sizes = Vec::from_iter(opened.iter().map(|file| file.len().unwrap()));
        assert_eq!(sizes, [LARGE_BYTES + 1]);
        drop(dir);
        assert!(env.files().list(parent.path()).unwrap().is_empty());
    }
}

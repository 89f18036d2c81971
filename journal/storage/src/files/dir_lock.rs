//! Shares a directory's lock among all threads that change the directory's files.
//!
//! No thread changes a file after the lock is released. By then the directory may have another owner, or be under repair.

use crate::mutex::lock;
use redoubt_env::files::DirLock;
use std::sync::{Arc, Mutex};

/// A handle on the lock.
#[derive(Clone)]
pub(crate) struct DirLockHandle(Arc<Mutex<Option<Box<dyn DirLock>>>>);

/// The lock's owner. Dropping it waits for any change in progress, and then releases the lock.
pub(crate) struct DirLockOwner(DirLockHandle);

impl DirLockOwner {
    pub(crate) fn new(dir_lock: Box<dyn DirLock>) -> Self {
        DirLockOwner(DirLockHandle(Arc::new(Mutex::new(Some(dir_lock)))))
    }

    pub(crate) fn handle(&self) -> DirLockHandle {
        self.0.clone()
    }
}

impl Drop for DirLockOwner {
    fn drop(&mut self) {
        lock(&self.0.0).take();
    }
}

impl DirLockHandle {
    /// Runs `change` under the lock. Returns `None` if the lock has been released.
    pub(crate) fn run_if_locked<T>(&self, change: impl FnOnce() -> T) -> Option<T> {
        let held = lock(&self.0);
        held.is_some().then(change)
    }
}

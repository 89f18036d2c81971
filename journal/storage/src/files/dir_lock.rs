//! Shares a directory's lock among all threads that change its files.
//!
//! No thread changes a file after the lock is released. By then the directory may have another owner, or be under repair.

use crate::mutex::lock;
use redoubt_env::files::DirLock;
use std::sync::{Arc, Mutex};

/// A handle on the lock.
#[derive(Clone)]
pub(crate) struct Held(Arc<Mutex<Option<Box<dyn DirLock>>>>);

/// The lock's owner. Dropping it waits for any change in progress, and then releases the lock.
pub(crate) struct Hold(Held);

impl Hold {
    pub(crate) fn new(of_dir: Box<dyn DirLock>) -> Self {
        Hold(Held(Arc::new(Mutex::new(Some(of_dir)))))
    }

    pub(crate) fn handle(&self) -> Held {
        self.0.clone()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        lock(&self.0.0).take();
    }
}

impl Held {
    /// Runs `make` under the lock. Returns `None` if the lock has been released.
    pub(crate) fn change<T>(&self, make: impl FnOnce() -> T) -> Option<T> {
        let held = lock(&self.0);
        held.is_some().then(make)
    }
}

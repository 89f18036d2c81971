//! Locks a mutex even if it is poisoned.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex` and ignores poisoning.
///
/// This is safe: the work that panicked under the lock has already ended, and no assertion in the storage leaves the guarded data half
/// changed. The worker threads hold none of their own locks while they run a job, so a job's panic can't poison those locks.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

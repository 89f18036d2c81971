//! Locks a mutex even if it is poisoned.
//!
//! This is safe: the work that panicked under the lock has already ended, and no assertion in the storage leaves the guarded data half
//! changed. The worker threads hold none of their own locks while they run a job, so a job's panic can't poison those locks.

pub(crate) use redoubt_env::blocking::{Condvar, lock};

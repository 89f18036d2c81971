//! Manages the threads that do the blocking work of all journals in this process.
//!
//! A job never waits for another job: the pool starts a thread whenever all its threads are busy. So a journal that waits for space or
//! syncs slowly delays no other journal, and an idle journal has no thread at all.
//!
//! [`run`] runs a job once. A `RecurringJob` runs repeatedly, but its runs never overlap. One timer thread wakes all recurring jobs.

mod pool;
mod recurring_job;
#[cfg(test)]
mod tests;
mod time_slice;
mod timer;

pub use recurring_job::RecurringJob;
pub use time_slice::TimeSlice;

use redoubt_env::Env;
use std::io;
use tokio::sync::oneshot;
use tracing::Span;

/// Runs `job` off the async runtime, in the caller's tracing span. The job starts at once, and continues if the future is dropped.
///
/// # Errors
/// When no thread can be started, or the job panics.
pub fn run<T, F>(env: &Env, job: F) -> impl Future<Output = io::Result<T>> + Send + use<T, F>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let (result_sender, result_receiver) = oneshot::channel();
    let span = Span::current();
    // The send fails if the caller has stopped waiting.
    let job = move || span.in_scope(|| drop(result_sender.send(job())));
    let started = pool::pool().start(env, Box::new(job));
    async move {
        started?;
        result_receiver
            .await
            .map_err(|_| io::Error::other("bug: a job on a disk worker thread panicked"))
    }
}

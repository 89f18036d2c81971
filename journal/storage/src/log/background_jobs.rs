//! Lists the recurring background jobs of one log, and the events that make each job due.

use crate::workers::RecurringJob;
use redoubt_env::Env;

/// The background jobs of one log. They run only with [`Execution::Threads`](crate::Execution::Threads). Otherwise waking them does
/// nothing.
pub(crate) struct BackgroundJobs {
    /// Processes the write queue. Due with every operation.
    pub(crate) write: RecurringJob,
    /// Preallocates the files for future editlogs. Due when the writer takes such a file, and when the active editlog is half full.
    pub(crate) make_spares: RecurringJob,
    /// Removes trimmed files. Due after a trim, and while the writer waits for space.
    pub(crate) remove: RecurringJob,
    /// Merges small editlogs. Due after the log opens, and after the writer starts a new editlog.
    pub(crate) merge: RecurringJob,
    /// Rereads all files to find damage. Due at the interval `scrub_every`. This is the only job that has a timer while the log is idle.
    pub(crate) scrub: RecurringJob,
    /// Reopens the metadata store. Due while the store has failed and keeps its data only in memory.
    pub(crate) reopen_metadata: RecurringJob,
}

impl BackgroundJobs {
    pub(crate) fn new(env: &Env, make_spares: RecurringJob) -> Self {
        BackgroundJobs {
            write: RecurringJob::new(env),
            make_spares,
            remove: RecurringJob::new(env),
            merge: RecurringJob::new(env),
            scrub: RecurringJob::new(env),
            reopen_metadata: RecurringJob::new(env),
        }
    }
}

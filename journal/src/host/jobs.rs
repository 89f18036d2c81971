//! Runs short jobs on the copies of many journals, each on its journal's thread. All jobs of one thread share one task, so idle journals stay
//! cheap. A thread without jobs is not woken.

use super::{CopyHandle, Host, OpenCopy};
use futures_util::future::join_all;
use redoubt_env::blocking::lock;
use redoubt_env::net::BoxFuture;
use redoubt_types::limits::HEARTBEAT_INTERVAL;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A thread is *stalled* if its jobs take this long. A busy runtime still begins a task from another thread early.
const STALLED_AFTER: Duration = HEARTBEAT_INTERVAL;
/// How long a stall counts after it was last noticed. The thread needs this time to read the heartbeats that have arrived meanwhile.
const STALL_COUNTS_FOR: Duration = STALLED_AFTER.saturating_mul(2);

/// Work on one journal's copy. Its result is `None` if the copy is not open.
pub(crate) struct Job<T> {
    thread: usize,
    run: Box<dyn FnOnce() -> Option<T> + Send>,
}

/// The results of one thread's jobs, each with the job's position in the caller's list.
type Results<T> = Vec<(usize, Option<T>)>;

impl Host {
    /// Prepares `work` for this node's copy of the journal `number`.
    pub(crate) fn job<T: 'static>(
        &self,
        number: u64,
        work: impl FnOnce(Arc<OpenCopy>) -> T + Send + 'static,
    ) -> Job<T> {
        let handle = self.handle(number);
        let thread = handle.as_ref().map_or(0, |handle| handle.thread);
        let run = move || handle?.open_copy().ok().map(work);
        Job {
            thread,
            run: Box::new(run),
        }
    }

    /// Prepares the same work for each of `handles`.
    pub(crate) fn jobs<T: 'static>(
        &self,
        handles: &[Arc<CopyHandle>],
        work: impl FnOnce(Arc<OpenCopy>) -> T + Clone + Send + 'static,
    ) -> Vec<Job<T>> {
        Vec::from_iter(handles.iter().map(|handle| self.job(handle.number, work.clone())))
    }

    /// Returns the results in the order of `jobs`.
    pub(crate) async fn run_jobs<T: Send + 'static>(&self, jobs: Vec<Job<T>>) -> Vec<Option<T>> {
        let count = jobs.len();
        let results = join_all(self.start_jobs(jobs)).await;
        in_order(count, results)
    }

    /// Like [`Host::run_jobs`], but cancels the jobs of a stalled thread. Their results are `None`.
    pub(crate) async fn run_jobs_in_time<T: Send + 'static>(&self, jobs: Vec<Job<T>>) -> Vec<Option<T>> {
        let (count, mut limited) = (jobs.len(), Vec::new());
        for running in self.start_jobs(jobs) {
            limited.push(self.env.timeout(STALLED_AFTER, running));
        }
        let results = join_all(limited).await;
        if results.iter().any(Result::is_err) {
            *lock(&self.stalled_at) = Some(self.env.now());
        }
        in_order(count, results.into_iter().flatten().collect())
    }

    /// Whether a thread is stalled, or was a moment ago. That thread may serve the connection on which a leader's heartbeats wait, so a
    /// leader's silence proves nothing now.
    pub(super) fn has_stalled_thread(&self) -> bool {
        let stalled_at = *lock(&self.stalled_at);
        stalled_at.is_some_and(|at| self.env.now().since(at) < STALL_COUNTS_FOR)
    }

    /// The other threads begin at once. The jobs of the caller's thread run when their future is polled.
    fn start_jobs<T: Send + 'static>(&self, jobs: Vec<Job<T>>) -> Vec<BoxFuture<'static, Results<T>>> {
        let mut by_thread: BTreeMap<usize, Vec<(usize, Job<T>)>> = BTreeMap::new();
        for (position, job) in jobs.into_iter().enumerate() {
            by_thread.entry(job.thread).or_default().push((position, job));
        }
        let mut running = Vec::new();
        for (thread, jobs) in by_thread {
            running.push(self.env.run_on(thread, async move { run_here(jobs) }));
        }
        running
    }
}

fn run_here<T>(jobs: Vec<(usize, Job<T>)>) -> Results<T> {
    Vec::from_iter(jobs.into_iter().map(|(position, job)| (position, (job.run)())))
}

fn in_order<T>(count: usize, results: Vec<Results<T>>) -> Vec<Option<T>> {
    let mut ordered: Vec<Option<T>> = std::iter::repeat_with(|| None).take(count).collect();
    for (position, result) in results.into_iter().flatten() {
        ordered[position] = result;
    }
    ordered
}

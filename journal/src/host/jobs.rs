//! Runs short jobs on the copies of many journals, each on its journal's thread. All jobs of one thread share one task, so idle journals stay
//! cheap. A thread without jobs is not woken. No caller waits for a stalled thread without a limit.

use super::stalls::STALLED_AFTER;
use super::{CopyHandle, Host};
use crate::open_copy::OpenCopy;
use futures_util::FutureExt;
use futures_util::future::join_all;
use redoubt_env::blocking::lock;
use redoubt_env::net::BoxFuture;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits for its jobs. The response must still reach a survey, which waits for a second.
const REQUEST_WAIT_MAX: Duration = Duration::from_millis(750);
/// The maximum length of [`LateJobs`]. One more batch cancels the oldest.
const LATE_BATCHES_MAX: usize = 64;

/// Work on one journal's copy. Its result is `None` if the copy is not open, or if its thread is late. So `None` never shows that a
/// journal does not exist.
pub(crate) struct Job<T> {
    thread: usize,
    run: Box<dyn FnOnce() -> Option<T> + Send>,
}

/// The results of one thread's jobs, each with the job's position in the caller's list.
type Results<T> = Vec<(usize, Option<T>)>;

/// The unfinished batches of jobs, each with its thread. Dropping a batch cancels it.
pub(super) type RunningJobs<T> = Vec<(usize, BoxFuture<'static, Results<T>>)>;

/// One thread's batches whose callers no longer wait. The thread runs them as long as they are kept here.
pub(super) type LateJobs = VecDeque<BoxFuture<'static, ()>>;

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

    /// Runs the jobs of a request, and returns the results in the order of `jobs`. Cancels the jobs that exceed [`REQUEST_WAIT_MAX`].
    pub(crate) async fn run_jobs<T: Send + 'static>(&self, jobs: Vec<Job<T>>) -> Vec<Option<T>> {
        let (count, mut running) = (jobs.len(), self.start_jobs(jobs));
        in_order(count, self.wait_for_jobs(&mut running, REQUEST_WAIT_MAX).await)
    }

    /// Like [`Host::run_jobs`], but cancels the jobs as soon as their thread counts as stalled.
    pub(super) async fn run_jobs_in_time<T: Send + 'static>(&self, jobs: Vec<Job<T>>) -> Vec<Option<T>> {
        let (count, mut running) = (jobs.len(), self.start_jobs(jobs));
        in_order(count, self.wait_for_jobs(&mut running, STALLED_AFTER).await)
    }

    /// Like [`Host::run_jobs_in_time`], but a stalled thread still runs its jobs later. Only their results are lost.
    pub(super) async fn run_jobs_even_late<T: Send + 'static>(&self, jobs: Vec<Job<T>>) -> Vec<Option<T>> {
        let (count, mut running) = (jobs.len(), self.start_jobs(jobs));
        let results = self.wait_for_jobs(&mut running, STALLED_AFTER).await;
        for (thread, batch) in running {
            let mut late = lock(&self.late_jobs[thread]);
            late.truncate(LATE_BATCHES_MAX - 1);
            late.push_front(Box::pin(batch.map(drop)));
        }
        in_order(count, results)
    }

    /// Runs one round of a loop. A stalled thread's jobs stay in `running`, and a later round returns their results. That thread gets no new
    /// jobs until then.
    pub(super) async fn run_round<T: Send + 'static>(
        &self,
        running: &mut RunningJobs<T>,
        mut jobs: Vec<Job<T>>,
    ) -> Vec<T> {
        jobs.retain(|job| running.iter().all(|(thread, _)| *thread != job.thread));
        running.extend(self.start_jobs(jobs));
        let results = self.wait_for_jobs(running, STALLED_AFTER).await;
        Vec::from_iter(results.into_iter().flatten().filter_map(|(_, result)| result))
    }

    /// Whether a stalled thread forbids elections now.
    pub(super) fn stall_prevents_elections(&self) -> bool {
        lock(&self.stalls).prevents_elections(self.env.now())
    }

    /// Returns the results of the batches that finish within `limit`. The other batches stay in `running`.
    async fn wait_for_jobs<T: Send + 'static>(
        &self,
        running: &mut RunningJobs<T>,
        limit: Duration,
    ) -> Vec<Results<T>> {
        let mut limited = Vec::new();
        for (_, batch) in running.iter_mut() {
            limited.push(self.env.timeout(limit, batch));
        }
        let outcomes = join_all(limited).await;
        let mut results = Vec::new();
        for ((thread, batch), outcome) in std::mem::take(running).into_iter().zip(outcomes) {
            match outcome {
                Ok(finished) => results.push(finished),
                Err(_) => {
                    lock(&self.stalls).record_late(thread, self.env.now());
                    running.push((thread, batch));
                }
            }
        }
        results
    }

    /// The other threads begin at once. The jobs of the caller's thread run when their future is polled.
    fn start_jobs<T: Send + 'static>(&self, jobs: Vec<Job<T>>) -> RunningJobs<T> {
        let mut by_thread: BTreeMap<usize, Vec<(usize, Job<T>)>> = BTreeMap::new();
        for (position, job) in jobs.into_iter().enumerate() {
            by_thread.entry(job.thread).or_default().push((position, job));
        }
        let mut running = Vec::new();
        for (thread, jobs) in by_thread {
            running.push((thread, self.env.run_on(thread, async move { run_here(jobs) })));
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

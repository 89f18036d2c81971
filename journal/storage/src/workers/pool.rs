//! Runs jobs in a thread pool that starts a thread whenever all its threads are busy, and ends threads that stay idle.

use crate::mutex::{Condvar, lock};
use redoubt_env::Env;
use redoubt_env::simulation::per_process;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the pool of this process.
pub(super) fn pool() -> &'static Pool {
    static POOL: Pool = Pool::new(IDLE_TIMEOUT);
    per_process(&POOL, || Pool::new(IDLE_TIMEOUT))
}

type Job = Box<dyn FnOnce() + Send>;

pub(super) struct Pool {
    /// The inboxes of the idle threads. The thread that became idle most recently gets the next job. Surplus threads therefore get no jobs,
    /// and exit after `idle_timeout`.
    idle: Mutex<Vec<Arc<Inbox>>>,
    idle_timeout: Duration,
}

/// Where an idle thread gets its next job.
#[derive(Default)]
struct Inbox {
    job: Mutex<Option<Job>>,
    filled: Condvar,
}

impl Pool {
    pub(super) const fn new(idle_timeout: Duration) -> Self {
        Pool {
            idle: Mutex::new(Vec::new()),
            idle_timeout,
        }
    }

    /// Starts `job` on an idle thread, or else on a new one.
    pub(super) fn start(&'static self, env: &Env, job: Job) -> io::Result<()> {
        let Some(inbox) = lock(&self.idle).pop() else {
            return env.spawn_thread("worker", move || {
                job();
                let inbox = Arc::default();
                while let Some(job) = self.next_job(&inbox) {
                    job();
                }
            });
        };
        *lock(&inbox.job) = Some(job);
        inbox.filled.notify_one();
        Ok(())
    }

    /// Waits for a job. Returns `None` when the thread should end.
    fn next_job(&self, inbox: &Arc<Inbox>) -> Option<Job> {
        lock(&self.idle).push(inbox.clone());
        loop {
            let Inbox { job, filled } = &**inbox;
            let (mut job, _) = filled.wait_while(job, self.idle_timeout, |job| job.is_none());
            if let Some(job) = job.take() {
                return Some(job);
            }
            drop(job);
            // If the inbox is no longer in the `idle` list, `start` has just taken the inbox and is about to put a job into it.
            let mut idle = lock(&self.idle);
            if let Some(at) = idle.iter().position(|listed| Arc::ptr_eq(listed, inbox)) {
                idle.remove(at);
                return None;
            }
        }
    }

    #[cfg(test)]
    pub(super) fn idle_threads(&self) -> usize {
        lock(&self.idle).len()
    }
}

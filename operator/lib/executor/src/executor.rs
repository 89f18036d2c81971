//! Runs a command, and retries it until it succeeds or the executor gives up.

use crate::alarm::{Alarms, sanitize};
use crate::dispatch::Permits;
use crate::history::FailureHistory;
use crate::load::MachineLoad;
use crate::policy::RetryPolicy;
use crate::scheduler::Scheduler;
use crate::{Command, ExecutorFlags, Failure, Notice, Pool, program};
use futures_util::TryFutureExt;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_metrics::Page;
use redoubt_types::BootTime;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Runs commands. Clones share the limits.
#[derive(Clone)]
pub struct Executor(Arc<ExecutorState>);

struct ExecutorState {
    env: Env,
    permits: Permits,
    policy: RetryPolicy,
    load: MachineLoad,
    history: Mutex<FailureHistory>,
    alarms: Alarms,
    tries: AtomicU64,
    timeouts: AtomicU64,
    given_up: AtomicU64,
}

impl Executor {
    /// Starts an executor on the current runtime. The executor stops when its last clone is dropped.
    ///
    /// # Errors
    /// When the file that configures the alarm webhook is unusable, or a thread can't be started.
    pub fn new(env: &Env, flags: &ExecutorFlags) -> io::Result<Self> {
        let scheduler = Scheduler::new(flags.command_slots.into(), flags.command_connections.into());
        Ok(Executor(Arc::new(ExecutorState {
            env: env.clone(),
            permits: Permits::start(env, scheduler),
            policy: RetryPolicy::new(flags),
            load: MachineLoad::start(env)?,
            history: Mutex::default(),
            alarms: Alarms::start(env, flags)?,
            tries: AtomicU64::new(0),
            timeouts: AtomicU64::new(0),
            given_up: AtomicU64::new(0),
        })))
    }

    /// Calls `attempt` once for each try. If a try times out, the future that `attempt` returned is dropped. That future MUST NOT block the
    /// thread. This function is cancel-safe.
    ///
    /// # Errors
    /// The target's refusal, or the last failure before the executor gave up.
    pub async fn run<T, F, A>(&self, command: Command, mut attempt: F) -> Result<T, Failure>
    where
        F: FnMut() -> A + Send,
        A: Future<Output = Result<T, Failure>> + Send,
        T: Send,
    {
        let without_connection = move |_| attempt().map_ok(|value| (value, ()));
        self.run_pooled(command, &Pool::default(), without_connection)
            .await
    }

    /// Like [`run`](Self::run), but reuses connections. `attempt` receives an idle connection for the command's target and weight, if the
    /// pool has one. Otherwise `attempt` must connect. On success, `attempt` returns the connection, and the pool keeps it for reuse.
    ///
    /// # Errors
    /// The same errors as `run`.
    pub async fn run_pooled<C, T, F, A>(
        &self,
        command: Command,
        pool: &Pool<C>,
        mut attempt: F,
    ) -> Result<T, Failure>
    where
        F: FnMut(Option<C>) -> A + Send,
        A: Future<Output = Result<(T, C), Failure>> + Send,
        T: Send,
        C: Send + 'static,
    {
        let ExecutorState {
            env, permits, policy, ..
        } = &*self.0;
        let deadline = env.now().plus(policy.time_limit(&command));
        let time_left = || deadline.since(env.now());
        let mut error =
            "not started in time: earlier commands to this host or server still hold all connections"
                .to_owned();
        let mut tries = 0;
        while let Ok(permit) = env.timeout(time_left(), permits.acquire(&command)).await {
            let timeout = self.timeout(&command, tries).min(time_left());
            if timeout.is_zero() {
                break;
            }
            tries += 1;
            self.0.tries.fetch_add(1, Relaxed);
            let started = env.now();
            // The box keeps the callers' futures small.
            let attempt_future = Box::pin(attempt(pool.take(started, &command)));
            error = match env.timeout(timeout, attempt_future).await {
                Ok(Ok((value, connection))) => {
                    pool.put(env.now(), &command, connection);
                    self.record_success(&command, started);
                    return Ok(value);
                }
                Ok(Err(Failure::Refused(why))) => {
                    self.give_up(&command, &why, tries);
                    return Err(Failure::Refused(why));
                }
                Ok(Err(Failure::Transient(error))) => error,
                Err(_) => {
                    self.0.timeouts.fetch_add(1, Relaxed);
                    lock(&self.0.history).record_timeout(env.now(), &command);
                    format!("no answer within {timeout:.1?}")
                }
            };
            // Close the target's idle connections. They have probably broken too, and each would waste a try.
            pool.close(&command.target);
            drop(permit);
            match policy.pause(&command, tries, time_left()) {
                Some(pause) => env.sleep(pause).await,
                None => break,
            }
        }
        self.give_up(&command, &error, tries);
        Err(Failure::Transient(error))
    }

    /// Runs a local program, and returns its standard output. A timeout, or dropping the future, kills the program's process group.
    ///
    /// # Errors
    /// The same errors as [`run`](Self::run). A non-zero exit is transient. A program that is missing or not executable is a refusal.
    pub async fn run_program(
        &self,
        command: Command,
        program: &Path,
        args: &[OsString],
    ) -> Result<String, Failure> {
        self.run(command, || program::run(program, args)).await
    }

    /// Logs `notice`, and queues it for the alarm routes of its weight. It never waits.
    pub fn notify(&self, notice: &Notice) {
        self.0.alarms.notify(notice);
    }

    /// Adds the metrics whose names begin with `executor_`.
    pub fn add_metrics(&self, page: &mut Page) {
        let shared = &*self.0;
        shared.permits.add_metrics(page);
        let load = u64::from(shared.load.percent());
        page.gauge(
            "executor_load_percent",
            "The load of this machine, which lengthens the timeouts of commands",
            load,
        );
        let counters = [&shared.tries, &shared.timeouts, &shared.given_up];
        let [tries, timeouts, given_up] = counters.map(|counter| counter.load(Relaxed));
        page.counter("executor_tries", "Attempts of commands that started", tries);
        page.counter(
            "executor_timeouts",
            "Attempts of commands that timed out",
            timeouts,
        );
        page.counter(
            "executor_given_up",
            "Commands that failed after their last attempt",
            given_up,
        );
        page.counter("executor_alarms_lost", "Undelivered alarms", shared.alarms.lost());
    }

    fn timeout(&self, command: &Command, tries: u32) -> Duration {
        let failures = if command.is_poll {
            lock(&self.0.history).timeouts(command)
        } else {
            tries
        };
        self.0.policy.timeout(command, failures, self.0.load.percent())
    }

    fn record_success(&self, command: &Command, started: BootTime) {
        let now = self.0.env.now();
        let is_prompt = self.0.policy.is_prompt(command, now.since(started));
        if lock(&self.0.history).record_success(now, command, is_prompt) {
            let (target, action) = (sanitize(&command.target), sanitize(&command.what));
            tracing::info!("{target}: can {action} again");
        }
    }

    fn give_up(&self, command: &Command, error: &str, tries: u32) {
        self.0.given_up.fetch_add(1, Relaxed);
        let report = lock(&self.0.history).record_failure(self.0.env.now(), command);
        if let Some(failures) = report {
            self.0.alarms.raise(command, error, tries, failures);
        }
    }
}

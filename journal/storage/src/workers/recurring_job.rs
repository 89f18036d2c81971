//! Runs recurring jobs that block. A job occupies a thread only while it runs.

use super::pool::pool;
use super::timer::{self, Alarm};
use crate::mutex::lock;
use redoubt_env::Env;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracing::Span;

/// How long a job waits before it retries after the operating system refused to start a thread.
const THREAD_RETRY_DELAY: Duration = Duration::from_millis(100);

type Step = Box<dyn FnMut() -> Option<Duration> + Send>;

/// A job that runs a function, its *step*, whenever it is woken. Cheap to clone; dropping the last clone cancels its alarm.
///
/// - Two runs never overlap.
/// - A run begins after every [`RecurringJob::wake`]. Several wake-ups may share one run.
/// - A job has only one alarm, which keeps the earliest requested time and forgets later times. For example, after requests for 1 s and 5
///   s, the step runs only after 1 s. So the step may run before it is due, and every run MUST return the delay until the step is due
///   again.
/// - A step that panics is dropped, and never runs again.
#[derive(Clone)]
pub struct RecurringJob(Arc<Runner>);

pub(super) struct Runner {
    env: Env,
    span: Span,
    schedule: Mutex<Schedule>,
}

#[derive(Default)]
struct Schedule {
    /// `None` before a step is assigned, and while a thread runs the step.
    step: Option<Step>,
    is_assigned: bool,
    has_thread: bool,
    is_woken: bool,
    alarm: Option<Alarm>,
}

impl RecurringJob {
    /// Creates a job that runs in the current tracing span. It ignores wake-ups until it has a step.
    pub fn new(env: &Env) -> Self {
        RecurringJob(Arc::new(Runner {
            env: env.clone(),
            span: Span::current(),
            schedule: Mutex::default(),
        }))
    }

    /// Sets the job's step. Call it only once. The step returns how soon it is due again, or `None` to wait for a wake-up.
    ///
    /// # Errors
    /// When the timer's thread can't be started.
    pub fn assign(&self, step: impl FnMut() -> Option<Duration> + Send + 'static) -> io::Result<()> {
        timer::start(&self.0.env)?;
        let mut schedule = lock(&self.0.schedule);
        schedule.step = Some(Box::new(step));
        schedule.is_assigned = true;
        Ok(())
    }

    /// Runs the step now, or again after its current run.
    pub fn wake(&self) {
        self.0.wake();
    }

    /// Runs the step after `delay` at the latest.
    pub fn wake_within(&self, delay: Duration) {
        self.0.wake_within(delay);
    }

    /// If the step is running, runs it again afterwards, without setting an alarm. Otherwise runs it after `delay` at the latest.
    pub(crate) fn wake_lazily(&self, delay: Duration) {
        let mut schedule = lock(&self.0.schedule);
        if schedule.has_thread {
            schedule.is_woken = true;
        } else {
            drop(schedule);
            self.0.wake_within(delay);
        }
    }

    /// Whether the job is not running and has no alarm.
    #[cfg(test)]
    pub(crate) fn is_asleep(&self) -> bool {
        let schedule = lock(&self.0.schedule);
        !schedule.has_thread && schedule.alarm.is_none()
    }
}

impl Runner {
    fn wake(self: &Arc<Self>) {
        {
            let mut schedule = lock(&self.schedule);
            schedule.is_woken = true;
            if schedule.has_thread || !schedule.is_assigned {
                return;
            }
            schedule.has_thread = true;
        }
        let runner = self.clone();
        if let Err(error) = pool().start(&self.env, Box::new(move || runner.run())) {
            tracing::warn!(parent: &self.span, %error, "can't start a thread: disk work is delayed, and the node tries again");
            lock(&self.schedule).has_thread = false;
            self.wake_within(THREAD_RETRY_DELAY);
        }
    }

    fn wake_within(self: &Arc<Self>, delay: Duration) {
        if delay.is_zero() {
            return self.wake();
        }
        let at = self.env.now().plus(delay);
        let mut schedule = lock(&self.schedule);
        if schedule.is_assigned
            && schedule.alarm.is_none_or(|alarm| at < alarm.at)
            && let Some(later) = schedule.alarm.replace(timer::set(at, Arc::downgrade(self)))
        {
            timer::cancel(later);
        }
    }

    pub(super) fn on_alarm(self: &Arc<Self>, alarm: Alarm) {
        lock(&self.schedule).alarm.take_if(|set| *set == alarm);
        self.wake();
    }

    fn run(self: &Arc<Self>) {
        let _in_span = self.span.enter();
        let mut schedule = lock(&self.schedule);
        let Some(mut step) = schedule.step.take() else {
            return;
        };
        while std::mem::take(&mut schedule.is_woken) {
            drop(schedule);
            if let Some(delay) = step() {
                self.wake_within(delay);
            }
            schedule = lock(&self.schedule);
        }
        schedule.step = Some(step);
        schedule.has_thread = false;
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        if let Some(alarm) = lock(&self.schedule).alarm {
            timer::cancel(alarm);
        }
    }
}

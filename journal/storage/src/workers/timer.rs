//! Wakes recurring jobs when they are due. A single timer thread wakes all jobs, and other threads run them.

use super::recurring_job::Runner;
use crate::mutex::{Condvar, lock};
use redoubt_env::Env;
use redoubt_env::simulation::per_process;
use redoubt_types::BootTime;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, Weak};
use std::time::Duration;

/// Returns the timer of this process, and a condition variable. The condition variable wakes the timer thread when a new alarm is due
/// before the thread's planned wake-up time.
fn timer() -> &'static (Mutex<Timer>, Condvar) {
    const fn new() -> (Mutex<Timer>, Condvar) {
        let timer = Timer {
            alarms: BTreeMap::new(),
            next_number: 0,
            sleeps_until: BootTime::new(Duration::ZERO),
            is_started: false,
        };
        (Mutex::new(timer), Condvar::new())
    }
    static TIMER: (Mutex<Timer>, Condvar) = new();
    per_process(&TIMER, new)
}

struct Timer {
    alarms: BTreeMap<Alarm, Weak<Runner>>,
    next_number: u64,
    sleeps_until: BootTime,
    is_started: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Alarm {
    /// The time when the alarm rings.
    pub(super) at: BootTime,
    number: u64,
}

/// Starts the timer thread, unless it is already running.
pub(super) fn start(env: &Env) -> io::Result<()> {
    let mut timer = lock(&timer().0);
    if !timer.is_started {
        // The thread never ends, so it gets its own `Env`. The caller's `Env` would keep the caller's files open and locked forever.
        env.spawn_thread("timer", || ring_alarms(&Env::real()))?;
        timer.is_started = true;
    }
    Ok(())
}

pub(super) fn set(at: BootTime, runner: Weak<Runner>) -> Alarm {
    let (mutex, earlier_alarm) = timer();
    let mut timer = lock(mutex);
    let number = timer.next_number;
    timer.next_number += 1;
    let alarm = Alarm { at, number };
    timer.alarms.insert(alarm, runner);
    if at < timer.sleeps_until {
        timer.sleeps_until = at;
        drop(timer);
        earlier_alarm.notify_one();
    }
    alarm
}

pub(super) fn cancel(alarm: Alarm) {
    lock(&timer().0).alarms.remove(&alarm);
}

fn ring_alarms(env: &Env) {
    loop {
        let (alarm, runner) = next_due(env);
        if let Some(runner) = runner.upgrade() {
            runner.on_alarm(alarm);
        }
    }
}

fn next_due(env: &Env) -> (Alarm, Weak<Runner>) {
    let (mutex, earlier_alarm) = timer();
    let mut timer = lock(mutex);
    loop {
        let now = env.now();
        let until = match timer.alarms.first_entry() {
            Some(first) if first.key().at <= now => return first.remove_entry(),
            Some(first) => first.key().at,
            None => BootTime::new(Duration::MAX),
        };
        timer.sleeps_until = until;
        timer = earlier_alarm.wait(mutex, timer, until.since(now));
    }
}

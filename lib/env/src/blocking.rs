//! Blocks a thread on a mutex, a condition variable or a channel.
//!
//! A thread that waits for another thread's disk work must use these functions. In a simulation, they let that other thread run.

use crate::simulation::{Simulator, address, simulator};
use std::sync::{self, Mutex, MutexGuard, PoisonError, TryLockError, mpsc};
use std::time::Duration;
use tokio::sync::mpsc::Sender;

/// The shortest and the longest pause of a simulated thread that polls.
const POLL_PAUSES: (Duration, Duration) = (Duration::from_micros(50), Duration::from_millis(20));

/// Calls `attempt` until it returns a value, and lets the simulated threads run between the calls.
fn poll<T>(simulator: &dyn Simulator, mut attempt: impl FnMut() -> Option<T>) -> T {
    let (mut pause, longest) = POLL_PAUSES;
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        simulator.wait(None, pause);
        pause = longest.min(pause * 2);
    }
}

/// Locks `mutex` and ignores poisoning.
#[inline]
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    let Some(simulator) = simulator() else {
        return mutex.lock().unwrap_or_else(PoisonError::into_inner);
    };
    poll(simulator, || match mutex.try_lock() {
        Ok(guard) => Some(guard),
        Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    })
}

/// Waits for a value. Returns `None` if all senders are gone.
pub fn receive<T>(receiver: &mpsc::Receiver<T>) -> Option<T> {
    let Some(simulator) = simulator() else {
        return receiver.recv().ok();
    };
    poll(simulator, || match receiver.try_recv() {
        Err(mpsc::TryRecvError::Empty) => None,
        received => Some(received.ok()),
    })
}

/// Sends `value` to a task, and waits while the channel is full. Returns `false` if the receiver is gone.
pub fn send<T>(sender: &Sender<T>, value: T) -> bool {
    let Some(simulator) = simulator() else {
        return sender.blocking_send(value).is_ok();
    };
    poll(simulator, || {
        (sender.capacity() > 0 || sender.is_closed()).then_some(())
    });
    sender.try_send(value).is_ok()
}

/// A condition variable. Its waits ignore poisoning.
#[derive(Debug, Default)]
pub struct Condvar(sync::Condvar);

impl Condvar {
    /// Creates a condition variable.
    pub const fn new() -> Self {
        Condvar(sync::Condvar::new())
    }

    /// Wakes at least one waiting thread.
    #[inline]
    pub fn notify_one(&self) {
        match simulator() {
            Some(simulator) => simulator.wake(address(self)),
            None => self.0.notify_one(),
        }
    }

    /// Wakes all waiting threads.
    pub fn notify_all(&self) {
        match simulator() {
            Some(simulator) => simulator.wake(address(self)),
            None => self.0.notify_all(),
        }
    }

    /// Releases `guard`, which locks `mutex`, and waits for a notification or for `at_most`. It may return early.
    pub fn wait<'a, T>(
        &self,
        mutex: &'a Mutex<T>,
        guard: MutexGuard<'a, T>,
        at_most: Duration,
    ) -> MutexGuard<'a, T> {
        let Some(simulator) = simulator() else {
            let waited = self.0.wait_timeout(guard, at_most);
            return waited.unwrap_or_else(PoisonError::into_inner).0;
        };
        drop(guard);
        simulator.wait(Some(address(self)), at_most);
        lock(mutex)
    }

    /// Locks `mutex`, and waits while `condition` holds, for `at_most`. Also returns whether the condition still holds.
    pub fn wait_while<'a, T>(
        &self,
        mutex: &'a Mutex<T>,
        at_most: Duration,
        mut condition: impl FnMut(&mut T) -> bool,
    ) -> (MutexGuard<'a, T>, bool) {
        let mut guard = lock(mutex);
        let Some(simulator) = simulator() else {
            let waited = self.0.wait_timeout_while(guard, at_most, condition);
            let (guard, result) = waited.unwrap_or_else(PoisonError::into_inner);
            return (guard, result.timed_out());
        };
        let began = simulator.boot_time();
        while condition(&mut guard) {
            match at_most.checked_sub(simulator.boot_time().since(began)) {
                Some(left) => guard = self.wait(mutex, guard, left),
                None => return (guard, true),
            }
        }
        (guard, false)
    }
}

//! Simulates the threads that do a process's blocking work. Each thread is a coroutine, which runs until it waits.

use super::process::{self, Pid};
use super::scheduler::{Event, schedule};
use super::{clock, trace};
use corosensei::{Coroutine, CoroutineResult};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

/// How often tasks may block on a lock before the simulated time advances.
const RUNTIME_WAITS_MAX: u32 = 100_000;

/// Identifies one wait of one thread.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Wait(u64);

/// The key that ends a wait, and the time after which the wait ends without that key.
type Request = (Option<usize>, Duration);
type Thread = Coroutine<(), Request, ()>;
/// A thread, and the key that ends its wait.
type Waiting = (Option<usize>, Thread);
type Yielder = corosensei::Yielder<(), Request>;

thread_local! {
    static WAITING: RefCell<BTreeMap<(Pid, Wait), Waiting>> = RefCell::default();
    static WAITS: Cell<u64> = const { Cell::new(0) };
    /// The handle with which the running thread waits. It is `None` while a runtime runs.
    static YIELDER: Cell<Option<&'static Yielder>> = const { Cell::new(None) };
    /// The time of the last wait of a runtime, and the number of waits at that time.
    static RUNTIME_WAITS: Cell<(Duration, u32)> = const { Cell::new((Duration::ZERO, 0)) };
}

pub(super) fn spawn(run: Box<dyn FnOnce() + Send>) {
    let thread = Thread::new(|yielder, ()| {
        #[allow(unsafe_code, reason = "blocking code can't pass the yielder down")]
        // SAFETY: the yielder lives as long as this closure runs, and `resume` removes it from `YIELDER` whenever the closure stops.
        YIELDER.set(Some(unsafe { &*std::ptr::from_ref(yielder) }));
        run();
    });
    park(process::current(), thread, (None, Duration::ZERO));
}

fn park(pid: Pid, thread: Thread, (key, at_most): Request) {
    let wait = Wait(WAITS.replace(WAITS.get() + 1));
    WAITING.with_borrow_mut(|waiting| waiting.insert((pid, wait), (key, thread)));
    let delay = process::with(pid, |process| process.host)
        .clock()
        .true_delay(at_most);
    schedule(delay + process::scheduling_delay(pid), Event::Resume(pid, wait));
}

/// Runs the thread until it waits again. Returns `false` if `wait` has ended already.
pub(super) fn resume(pid: Pid, wait: Wait) -> bool {
    let Some((_, mut thread)) = WAITING.with_borrow_mut(|waiting| waiting.remove(&(pid, wait))) else {
        return false;
    };
    let result = trace::outside_spans(|| thread.resume(()));
    YIELDER.set(None);
    if let CoroutineResult::Yield(request) = result {
        park(pid, thread, request);
    }
    true
}

fn waits_of(pid: Pid, matches: impl Fn(Option<usize>) -> bool) -> Vec<Wait> {
    WAITING.with_borrow(|waiting| {
        let own = waiting.range((pid, Wait(0))..=(pid, Wait(u64::MAX)));
        let found = own.filter(|(_, (key, _))| matches(*key));
        found.map(|((_, wait), _)| *wait).collect()
    })
}

/// Whether the caller is a simulated thread. Returns `false` in a runtime's task.
pub(super) fn is_running() -> bool {
    YIELDER.get().is_some()
}

pub(super) fn wait(key: Option<usize>, at_most: Duration) {
    let Some(yielder) = YIELDER.get() else {
        return wait_in_runtime();
    };
    trace::outside_spans(|| yielder.suspend((key, at_most)));
    YIELDER.set(Some(yielder));
}

/// Handles a task that blocks on a lock. A runtime can't be suspended, so the process's threads finish their disk calls early instead.
fn wait_in_runtime() {
    let (at, count) = RUNTIME_WAITS.get();
    let count = if at == clock::now() { count + 1 } else { 0 };
    assert!(
        count < RUNTIME_WAITS_MAX,
        "a task blocks on a lock that a sleeping thread holds"
    );
    RUNTIME_WAITS.set((clock::now(), count));
    let pid = process::current();
    for wait in waits_of(pid, |key| key.is_none()) {
        resume(pid, wait);
    }
}

pub(super) fn wake(key: usize) {
    let pid = process::current();
    for wait in waits_of(pid, |waited_for| waited_for == Some(key)) {
        schedule(process::scheduling_delay(pid), Event::Resume(pid, wait));
    }
}

/// Ends the threads of a killed process, without running their destructors.
pub(super) fn forget_all_of(pid: Pid) {
    for wait in waits_of(pid, |_| true) {
        std::mem::forget(WAITING.with_borrow_mut(|waiting| waiting.remove(&(pid, wait))));
    }
}

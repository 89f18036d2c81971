//! Simulates processes. Each process has its own tokio runtime, which runs only when the scheduler says so.

use super::disk::Disk;
use super::host::Host;
use super::network::{self, SimNet};
use super::scheduler::{Event, schedule};
use super::{clock, memory, random, socket, thread};
use futures_util::task::AtomicWaker;
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use redoubt_env::simulation::ProcessLocal;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Every process runs at least this often. Timers of openraft and hyper, and long timers, therefore fire late by at most this time.
pub(super) const TICK: Duration = Duration::from_millis(20);
/// The id of the first process.
const FIRST_PID: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pid(pub(super) u32);

/// A process's main function. An error is the message with which the process exits.
pub(crate) type Main = BoxFuture<'static, Result<(), String>>;

pub(super) struct Process {
    pub(super) name: String,
    /// A hash of the name, which selects the process's random sequences.
    source: u64,
    pub(super) host: Host,
    pub(super) disk: Disk,
    /// A child is killed with its parent.
    pub(super) parent: Option<Pid>,
    pub(super) locals: BTreeMap<usize, ProcessLocal>,
    /// The runtime is never dropped, so that a killed process runs no destructor. The field is `None` once the process has ended.
    runtime: Option<(&'static Runtime, Arc<Idle>)>,
    is_scheduled: bool,
    pauses: u32,
    /// The events that became due during a pause.
    missed: Vec<Event>,
    exit: Option<Result<(), String>>,
    ended_at: Option<Duration>,
}

/// Signals that no task of a runtime is ready.
#[derive(Default)]
struct Idle {
    is_set: AtomicBool,
    waker: AtomicWaker,
}

thread_local! {
    static PROCESSES: RefCell<Vec<Process>> = RefCell::default();
    static CURRENT: Cell<Option<Pid>> = const { Cell::new(None) };
    /// The `source` of the running process. `getrandom` may be called while `PROCESSES` is borrowed.
    static SOURCE: Cell<u64> = const { Cell::new(0) };
}

pub(super) fn with<T>(pid: Pid, access: impl FnOnce(&mut Process) -> T) -> T {
    PROCESSES.with_borrow_mut(|processes| access(&mut processes[(pid.0 - FIRST_PID) as usize]))
}

/// Returns the process that is running.
pub(crate) fn current() -> Pid {
    CURRENT.get().expect("only a process makes this call")
}

/// Draws from the running process's own sequence for `purpose`. A program continues the sequence after a restart.
pub(crate) fn draw<T>(purpose: &str, from: impl FnOnce(&mut random::Random) -> T) -> T {
    random::draw((purpose, SOURCE.get()), from)
}

pub(crate) fn current_host() -> Host {
    with(current(), |process| process.host)
}

pub(crate) fn current_name() -> String {
    with(current(), |process| process.name.clone())
}

pub(crate) fn current_disk() -> Disk {
    with(current(), |process| process.disk.clone())
}

/// Calls `run` as the process `pid`, with the clock of its host.
fn run_as<T>(pid: Pid, run: impl FnOnce() -> T) -> T {
    let outer_clock = clock::switch_to(Some(with(pid, |process| process.host).clock()));
    let outer = CURRENT.replace(Some(pid));
    let outer_source = SOURCE.replace(with(pid, |process| process.source));
    let result = memory::charge_to(Some(pid), run);
    SOURCE.set(outer_source);
    CURRENT.set(outer);
    clock::switch_to(outer_clock);
    result
}

fn all_where(matches: impl Fn(&Process) -> bool) -> Vec<Pid> {
    PROCESSES.with_borrow(|processes| {
        let numbered = (FIRST_PID..).map(Pid).zip(processes);
        let found = numbered.filter(|(_, process)| process.runtime.is_some() && matches(process));
        found.map(|(pid, _)| pid).collect()
    })
}

pub(crate) fn running_on(host: Host) -> Vec<Pid> {
    all_where(|process| process.host == host)
}

/// Starts a process. `main` receives the process's environment and id.
pub(crate) fn start(name: &str, host: Host, disk: &Disk, main: impl FnOnce(Env, u32) -> Main) -> Pid {
    let pid = PROCESSES.with_borrow_mut(|processes| {
        memory::charge_to(None, || processes.reserve(1));
        processes.push(Process {
            name: name.to_owned(),
            source: random::hash(name),
            host,
            disk: disk.clone(),
            parent: None,
            locals: BTreeMap::new(),
            runtime: None,
            is_scheduled: false,
            pauses: 0,
            missed: Vec::new(),
            exit: None,
            ended_at: None,
        });
        Pid(FIRST_PID + processes.len() as u32 - 1)
    });
    let env = Env::real().with_net(Arc::new(SimNet));
    let env = env.with_files(disk.mount_on(host));
    run_as(pid, || {
        let idle = Arc::new(Idle::default());
        let signal = idle.clone();
        let mut builder = Builder::new_current_thread();
        builder.enable_time().on_thread_park(move || {
            signal.is_set.store(true, Ordering::Relaxed);
            signal.waker.wake();
        });
        let runtime = builder.build().expect("a runtime without I/O needs no resource");
        let runtime: &Runtime = Box::leak(Box::new(runtime));
        with(pid, |process| process.runtime = Some((runtime, idle)));
        let main = main(env, pid.0);
        runtime.spawn(async move {
            let exit = main.await;
            with(pid, |process| process.exit = Some(exit));
        });
    });
    schedule(Duration::ZERO, Event::Tick(pid));
    pid
}

/// Kills a process as `SIGKILL` does. Its sockets close, and its children die. The caller releases its files.
pub(crate) fn kill(pid: Pid) {
    if with(pid, |process| process.runtime.take()).is_some() {
        with(pid, |process| process.ended_at = Some(clock::now()));
        socket::close_all_of(pid);
        network::close_listeners_of(pid);
        thread::forget_all_of(pid);
        all_where(|process| process.parent == Some(pid))
            .into_iter()
            .for_each(kill);
    }
}

pub(crate) fn is_running(pid: Pid) -> bool {
    with(pid, |process| process.runtime.is_some())
}

pub(crate) fn ended_at(pid: Pid) -> Option<Duration> {
    with(pid, |process| process.ended_at)
}

/// Returns the result of the process's main function, if that has returned.
pub(crate) fn exit_of(pid: Pid) -> Option<Result<(), String>> {
    with(pid, |process| process.exit.clone())
}

/// Pauses a process as `SIGSTOP` does. Each call needs a call of [`resume`].
pub(crate) fn pause(pid: Pid) {
    with(pid, |process| {
        process.pauses += 1;
        process.disk.mark_troubled();
    });
}

pub(crate) fn resume(pid: Pid) {
    with(pid, |process| process.pauses -= 1);
    schedule_missed(pid);
}

/// Schedules the events that the process has missed again.
pub(super) fn schedule_missed(pid: Pid) {
    for event in with(pid, |process| std::mem::take(&mut process.missed)) {
        schedule(scheduling_delay(pid), event);
    }
}

/// Returns the time that a thread needs to get a core.
pub(super) fn scheduling_delay(pid: Pid) -> Duration {
    random::draw(("scheduling", with(pid, |process| process.source)), |random| {
        random.micros(4..=127)
    })
}

/// Runs the process's tasks soon, because one of them was woken.
pub(super) fn run_soon(pid: Pid) {
    if !with(pid, |process| std::mem::replace(&mut process.is_scheduled, true)) {
        schedule(scheduling_delay(pid), Event::Run(pid));
    }
}

/// Runs every process soon. The caller has woken tasks of other processes through shared memory.
pub(crate) fn run_all_soon() {
    all_where(|_| true).into_iter().for_each(run_soon);
}

pub(super) fn handle(pid: Pid, event: Event) {
    let Some((runtime, idle)) = with(pid, |process| process.runtime.clone()) else {
        return;
    };
    // A process that starts on a paused host is not paused itself. It must not run while the host's clock stands still.
    let (pauses, host) = with(pid, |process| (process.pauses, process.host));
    if pauses > 0 || host.clock().stops > 0 {
        return with(pid, |process| process.missed.push(event));
    }
    match event {
        Event::Resume(_, wait) => {
            if run_as(pid, || thread::resume(pid, wait)) && runtime.metrics().global_queue_depth() > 0 {
                run_soon(pid);
            }
            return;
        }
        Event::Tick(_) => schedule(TICK, event),
        Event::Wake(_, waker) => waker.wake(),
        _ => with(pid, |process| process.is_scheduled = false),
    }
    run_as(pid, || runtime.block_on(until_idle(&idle)));
    if with(pid, |process| process.exit.is_some()) {
        kill(pid);
    }
}

async fn until_idle(idle: &Idle) {
    // Yielding makes the runtime fire its due timers.
    tokio::task::yield_now().await;
    idle.is_set.store(false, Ordering::Relaxed);
    poll_fn(|context| {
        idle.waker.register(context.waker());
        match idle.is_set.load(Ordering::Relaxed) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
}

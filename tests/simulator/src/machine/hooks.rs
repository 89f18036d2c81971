//! Connects the programs' [`redoubt_env::Env`] to the simulated machine.

use super::process::{self, Main, Pid};
use super::scheduler::{Event, schedule};
use super::{clock, memory, points, random, thread};
use redoubt_env::Env;
use redoubt_env::simulation::{self, Fact, ProcessLocal, Simulator};
use redoubt_types::{BootTime, WallTime};
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The only program that a simulated process can start.
pub(crate) struct ChildProgram {
    /// The output of `--version`.
    pub(crate) version: &'static str,
    pub(crate) main: fn(Env, u32, Vec<String>) -> Main,
}

thread_local! {
    static COUNTS: RefCell<BTreeMap<&'static str, u64>> = RefCell::default();
    static ON_FACT: Cell<fn(Fact)> = const { Cell::new(drop) };
}

pub(crate) fn observe_facts(observer: fn(Fact)) {
    ON_FACT.set(observer);
}

/// Installs the simulator in this real process. The installation can't be undone, so a process runs only one seed.
pub(crate) fn install(seed: u64, child_program: ChildProgram, open_database: fn(&Path) -> Box<dyn Any>) {
    random::set_seed(seed);
    simulation::install(Box::leak(Box::new(Hooks {
        child_program,
        open_database,
    })));
    assert!(
        simulation::is_active(),
        "this build has no simulation: use `make simulate`"
    );
}

/// Counts one use of a rare path.
pub(crate) fn count(path: &'static str) {
    COUNTS.with_borrow_mut(|counts| *counts.entry(path).or_default() += 1);
}

pub(crate) fn counts() -> BTreeMap<&'static str, u64> {
    COUNTS.with_borrow(Clone::clone)
}

struct Hooks {
    child_program: ChildProgram,
    open_database: fn(&Path) -> Box<dyn Any>,
}

impl Simulator for Hooks {
    fn boot_time(&self) -> BootTime {
        BootTime::new(clock::read().unwrap_or_default().0)
    }

    fn wall_time(&self) -> WallTime {
        WallTime::from_ms(clock::read().unwrap_or_default().1.as_millis() as u64)
    }

    fn note_timer(&self, delay: Duration) {
        // Only a short timer gets its own event. Most long timers are deadlines that never expire. If a long timer does expire, the
        // process's next tick fires it.
        if delay < 4 * process::TICK {
            let pid = process::current();
            let clock = process::with(pid, |process| process.host).clock();
            // tokio rounds a timer up to the next millisecond.
            schedule(
                clock.true_delay(delay + Duration::from_millis(1)),
                Event::Run(pid),
            );
        }
    }

    fn spawn_thread(&self, run: Box<dyn FnOnce() + Send>) {
        thread::spawn(run);
    }

    fn wait(&self, key: Option<usize>, at_most: Duration) {
        thread::wait(key, at_most);
    }

    fn wake(&self, key: usize) {
        thread::wake(key);
    }

    fn local(&self, key: usize, make: &dyn Fn() -> ProcessLocal) -> ProcessLocal {
        process::with(process::current(), |process| {
            *process.locals.entry(key).or_insert_with(make)
        })
    }

    fn start_child(&self, command: &Command) -> io::Result<u32> {
        let dir = command.get_current_dir().ok_or(io::ErrorKind::InvalidInput)?;
        // A simulated process has no working directory.
        let args = command
            .get_args()
            .map(|arg| if arg == "." { dir.as_os_str() } else { arg });
        let args = args.map(|arg| arg.to_string_lossy().into_owned()).collect();
        let parent = process::current();
        let (name, host, disk) =
            process::with(parent, |p| (format!("{}/child", p.name), p.host, p.disk.clone()));
        let child = process::start(&name, host, &disk, |env, pid| {
            (self.child_program.main)(env, pid, args)
        });
        process::with(child, |process| process.parent = Some(parent));
        Ok(child.0)
    }

    fn output_of(&self, _command: &Command) -> Vec<u8> {
        self.child_program.version.into()
    }

    fn is_running(&self, pid: u32) -> bool {
        process::is_running(Pid(pid))
    }

    fn kill(&self, pid: u32) {
        process::kill(Pid(pid));
    }

    fn count(&self, path: &'static str) {
        count(path);
    }

    fn injects(&self, point: &'static str) -> bool {
        points::fire(point).is_some()
    }

    fn delay_at(&self, point: &'static str) -> Option<Duration> {
        points::fire(point)
    }

    fn database_at(&self, dir: &Path) -> Option<Box<dyn Any>> {
        Some((self.open_database)(dir))
    }

    fn observe(&self, fact: Fact) {
        memory::charge_to(None, || ON_FACT.get()(fact));
    }
}

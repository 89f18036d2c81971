//! Lets a simulator replace the clocks, the threads and the child processes of every program that it runs.
//!
//! A simulator runs many programs on one thread, and knows which of them is running. It replaces their files and network through their
//! [`Env`](crate::Env). Only builds with the feature `simulation` can install a simulator. In other builds [`simulator`] is the constant
//! `None`, so the compiler removes every check.

use redoubt_types::{BaseName, BootTime, ClusterId, Epoch, NodeId, Offset, WallTime};
use std::any::Any;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// A value that belongs to one simulated process, as a thread-local value belongs to one thread.
pub type ProcessLocal = &'static (dyn Any + Sync);

/// An event in a node that a simulator checks. A `copy` is one node's copy of one journal, and `log_end` is the index after its last entry.
#[derive(Debug)]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum Fact {
    /// The node has applied the entry that grants `epoch` to `cell`.
    Granted {
        journal: ClusterId,
        epoch: Epoch,
        cell: String,
    },
    /// The node has applied the entry at `index`. All nodes must then have the same `tail` and the same `digest` of their other state.
    Applied {
        journal: ClusterId,
        index: u64,
        tail: Offset,
        digest: [u64; 6],
    },
    /// The node has synced a vote.
    Voted { copy: (ClusterId, NodeId), term: u64 },
    /// The node has synced entries.
    Synced { copy: (ClusterId, NodeId), log_end: u64 },
    /// The node begins to remove the end of its log.
    Truncates { copy: (ClusterId, NodeId), log_end: u64 },
    /// The node has read its vote and its log from the disk.
    Opened {
        copy: (ClusterId, NodeId),
        term: u64,
        log_end: u64,
    },
    /// The node starts a copy. Its log states that the entries before `committed_end` are committed. Its state includes the entries before
    /// `applied_end`.
    Starts {
        journal: ClusterId,
        committed_end: u64,
        applied_end: u64,
    },
    /// The node has found damage in a log.
    FoundDamage,
    /// The node begins to repair a log.
    Repairs { copy: (ClusterId, NodeId) },
    /// The node has applied the entry that commits this base.
    BaseCommitted(BaseName),
    /// The node begins to remove the stream before `to`.
    Trims { to: Offset },
}

/// Provides clocks, threads and child processes to the simulated process that is running.
pub trait Simulator: Sync {
    /// Reads the process's boot-time clock.
    fn boot_time(&self) -> BootTime;
    /// Reads the process's wall clock.
    fn wall_time(&self) -> WallTime;
    /// Notes that a timer of the process fires after `delay`.
    fn note_timer(&self, delay: Duration);
    /// Starts a thread of the process. The thread runs only while all other threads wait.
    fn spawn_thread(&self, run: Box<dyn FnOnce() + Send>);
    /// Lets other threads run until `at_most` has passed, or until [`Simulator::wake`] is called with `key`. It may return early.
    fn wait(&self, key: Option<usize>, at_most: Duration);
    /// Wakes the threads that wait for `key`.
    fn wake(&self, key: usize);
    /// Returns the process's own value for `key`. Calls `make` if the process has none yet.
    fn local(&self, key: usize, make: &dyn Fn() -> ProcessLocal) -> ProcessLocal;
    /// Starts a child process, and returns its process id.
    ///
    /// # Errors
    /// When the simulator has no such program.
    fn start_child(&self, command: &Command) -> io::Result<u32>;
    /// Returns the standard output of a program that ends at once.
    fn output_of(&self, command: &Command) -> Vec<u8>;
    /// Whether the process `pid` is running.
    fn is_running(&self, pid: u32) -> bool;
    /// Kills the process `pid`.
    fn kill(&self, pid: u32);
    /// Counts one use of a rare path. See [`reached`].
    fn count(&self, path: &'static str);
    /// Checks a fact. See [`observe`].
    fn observe(&self, _fact: Fact) {}

    /// Decides whether the event `point` happens now. See [`injects`].
    fn injects(&self, _point: &'static str) -> bool {
        false
    }

    /// Decides how long the process waits at `point`. See [`delay_at`].
    fn delay_at(&self, _point: &'static str) -> Option<Duration> {
        None
    }

    /// Returns the replacement for a database at `dir`. See [`database_at`].
    fn database_at(&self, _dir: &Path) -> Option<Box<dyn Any>> {
        None
    }
}

#[cfg(feature = "simulation")]
static SIMULATOR: std::sync::OnceLock<&'static dyn Simulator> = std::sync::OnceLock::new();

/// Installs a simulator for the rest of this process's life. Only the first call has an effect, and only with the feature `simulation`.
pub fn install(_simulator: &'static dyn Simulator) {
    #[cfg(feature = "simulation")]
    SIMULATOR.get_or_init(|| _simulator);
}

/// Returns the installed simulator.
#[cfg(feature = "simulation")]
pub(crate) fn simulator() -> Option<&'static dyn Simulator> {
    SIMULATOR.get().copied()
}

#[cfg(not(feature = "simulation"))]
#[inline(always)]
pub(crate) const fn simulator() -> Option<&'static dyn Simulator> {
    None
}

/// Whether a simulator runs this program.
#[inline(always)]
pub fn is_active() -> bool {
    simulator().is_some()
}

/// Returns `delay`. Every timer passes its delay through here, so that a simulator knows when to run the process again.
#[inline(always)]
pub(crate) fn timer_delay(delay: Duration) -> Duration {
    if let Some(simulator) = simulator() {
        simulator.note_timer(delay);
    }
    delay
}

/// Marks a rare path, such as a repair. A long simulation fails if no seed reaches the path.
#[inline(always)]
pub fn reached(path: &'static str) {
    if let Some(simulator) = simulator() {
        simulator.count(path);
    }
}

/// Reports a fact to the simulator. Without a simulator, `fact` is not called.
#[inline(always)]
pub fn observe(fact: impl FnOnce() -> Fact) {
    if let Some(simulator) = simulator() {
        simulator.observe(fact());
    }
}

/// Whether the simulator wants a rare but legal event here, such as a lost answer. `point` describes the event.
#[inline(always)]
pub fn injects(point: &'static str) -> bool {
    simulator().is_some_and(|simulator| simulator.injects(point))
}

/// Lets the simulator delay the calling task, as a busy machine could. Other tasks go on meanwhile. `point` describes the delay.
#[inline(always)]
pub async fn delay_at(point: &'static str) {
    if let Some(delay) = simulator().and_then(|simulator| simulator.delay_at(point)) {
        // The box keeps the timer out of the callers' futures.
        Box::pin(tokio::time::sleep(timer_delay(delay))).await;
    }
}

/// Returns the simulator's replacement for a database that would use the machine's own files at `dir`.
#[inline(always)]
pub fn database_at<T: Any>(dir: &Path) -> Option<T> {
    Some(*simulator()?.database_at(dir)?.downcast().ok()?)
}

/// Returns the static `value`. Under a simulator, returns the running process's own value instead, which `make` creates at the first call.
#[inline(always)]
pub fn per_process<T: Any + Sync>(value: &'static T, make: fn() -> T) -> &'static T {
    let Some(simulator) = simulator() else {
        return value;
    };
    let local: &'static dyn Any = simulator.local(address(value), &|| Box::leak(Box::new(make())));
    local.downcast_ref().unwrap_or(value)
}

/// Returns a key that identifies `value` while it does not move.
pub(crate) fn address<T>(value: &T) -> usize {
    std::ptr::from_ref(value).addr()
}

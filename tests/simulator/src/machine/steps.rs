//! Lets a fault wait for a step of a process, so that the fault hits the process in the middle of its work.

use super::process::{self, Pid};
use std::cell::RefCell;
use tokio::sync::oneshot;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The process logs a line. A program logs most of its important steps.
    LogLine,
    /// The process creates, renames or removes a file.
    FileName,
}

/// A task that waits until a process has taken some more steps.
struct Watcher {
    watched: (Pid, Step),
    steps_left: u64,
    owner: Pid,
    done: oneshot::Sender<()>,
}

thread_local! {
    static WATCHERS: RefCell<Vec<Watcher>> = RefCell::default();
}

/// Returns once the process `pid` has taken `count` more steps of this kind.
pub(crate) async fn wait_for(pid: Pid, step: Step, count: u64) {
    let (done, has_stepped) = oneshot::channel();
    let watcher = Watcher {
        watched: (pid, step),
        steps_left: count,
        owner: process::current(),
        done,
    };
    WATCHERS.with_borrow_mut(|watchers| watchers.push(watcher));
    drop(has_stepped.await);
}

/// Counts a step of the running process.
pub(super) fn note(step: Step) {
    let is_due = |watcher: &mut Watcher| {
        watcher.steps_left -= u64::from(watcher.watched == (process::current(), step));
        watcher.steps_left == 0
    };
    WATCHERS.with_borrow_mut(|watchers| {
        for watcher in watchers.extract_if(.., is_due) {
            let _has_stopped_waiting = watcher.done.send(());
            process::run_soon(watcher.owner);
        }
    });
}

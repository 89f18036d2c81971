//! Sends signals to processes, and reads the states of their threads.

use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The longest wait for a stop. A thread can't stop in an uninterruptible system call, such as a sync on a disk that hangs.
const STOP_MAX: Duration = Duration::from_secs(10);

/// Sends `signal` to a process. After SIGSTOP, it waits until every thread has stopped.
///
/// The kernel gives SIGSTOP to one thread, and the other threads go on until that thread gets a core.
///
/// # Errors
/// When the process has ended, or has not stopped after 10 s.
pub fn send_signal(pid: u32, signal: Signal) -> std::io::Result<()> {
    kill_process(Pid::from_raw(pid as i32).expect("a process id"), signal)?;
    let can_run =
        |thread: PathBuf| state_and_parent(&thread).is_some_and(|(state, _)| !matches!(state, 'T' | 'Z'));
    let end = Instant::now() + STOP_MAX;
    while signal == Signal::STOP && threads(pid).any(can_run) {
        if Instant::now() >= end {
            eprintln!(
                "process {pid} has not stopped after {STOP_MAX:?}. Its threads:\n{}",
                describe_threads(pid)
            );
            return Err(std::io::ErrorKind::TimedOut.into());
        }
        std::thread::sleep(Duration::from_micros(200));
    }
    Ok(())
}

/// Returns the directory in /proc of each thread of a process.
fn threads(pid: u32) -> impl Iterator<Item = PathBuf> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
    threads.into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Reads the state and the parent's id from the directory of a process or thread in /proc.
pub(crate) fn state_and_parent(dir: &Path) -> Option<(char, u32)> {
    let stat = std::fs::read_to_string(dir.join("stat")).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}

/// Returns a line for each thread of a process: its name, its state, and the kernel function in which it waits.
pub(crate) fn describe_threads(pid: u32) -> String {
    let lines = threads(pid).map(|thread| {
        let read = |file| std::fs::read_to_string(thread.join(file)).unwrap_or_default();
        let state = state_and_parent(&thread).map_or('?', |(state, _)| state);
        format!("{} {state} {}\n", read("comm").trim(), read("wchan"))
    });
    lines.collect()
}

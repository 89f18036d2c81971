//! Inspects processes through /proc, and sends them signals.
//!
//! This module decides whether a process is the same one that was started earlier. The kernel reuses pids, so the module also compares the
//! start time, the machine's boot id and the program.

use crate::small_files;
use redoubt_env::Process;
use redoubt_env::files::Files;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The values that identify a process on this machine, even across reboots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The id of the process and of its process group.
    pub(crate) pid: u32,
    /// Its start time in clock ticks since boot (field 22 of /proc/PID/stat).
    pub(crate) start_ticks: u64,
    /// The kernel's id for the boot in which the process started.
    pub(crate) boot_id: String,
    /// The file name of its program.
    pub(crate) program: String,
}

/// The flag of a process that is exiting (PF_EXITING in the kernel's include/linux/sched.h).
const EXITING: u64 = 0x4;
/// SIGKILL in the masks of pending signals in /proc/PID/status.
const KILL_PENDING: u64 = 1 << 8;

/// Whether /proc/PID/stat shows a process that is exiting, or a zombie. The second field is the program's name in parentheses. It may itself
/// contain spaces and parentheses, so the other fields begin after the *last* parenthesis.
fn is_exiting(stat: &str) -> Option<bool> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    // Fields are numbered from 1, the state is the 3rd, and the flags are the 9th.
    let (state, flags) = (fields.next()?, fields.nth(5)?.parse::<u64>().ok()?);
    Some(matches!(state, "Z" | "X") || flags & EXITING != 0)
}

/// Whether a process with these arguments runs `program`. The program is normally the first argument. For a script, the interpreter is
/// first and the program is second.
fn runs_program(arguments: &[String], program: &str) -> bool {
    arguments
        .iter()
        .take(2)
        .any(|a| Path::new(a).file_name().is_some_and(|name| name == program))
}

fn proc_file(pid: u32, name: &str) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/{name}"))
}

/// Returns the arguments of a process, starting with the program. The list is empty if the process doesn't exist.
///
/// A server may have replaced its arguments with one title, such as `redis-server 127.0.0.1:7201`. This function splits such a title at
/// spaces.
pub(crate) fn arguments(files: &dyn Files, pid: u32) -> Vec<String> {
    let text = small_files::read_text(files, &proc_file(pid, "cmdline")).unwrap_or_default();
    let text = text.trim_end_matches('\0');
    let split_at = if text.contains('\0') { '\0' } else { ' ' };
    text.split(split_at)
        .filter(|a| !a.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Returns the working directory of a process, if it can be read.
pub(crate) fn working_directory(pid: u32) -> Option<PathBuf> {
    std::fs::read_link(proc_file(pid, "cwd")).ok()
}

/// Whether one of a process's file descriptors is a link to `target`.
pub(crate) fn has_open(files: &dyn Files, pid: u32, target: &str) -> bool {
    let dir = proc_file(pid, "fd");
    let is_target = |name| std::fs::read_link(dir.join(name)).is_ok_and(|link| link == Path::new(target));
    files
        .list(&dir)
        .is_ok_and(|names| names.into_iter().any(is_target))
}

/// Returns the pids of all processes.
pub(crate) fn pids(files: &dyn Files) -> Vec<u32> {
    let names = files.list(Path::new("/proc")).unwrap_or_default();
    names.iter().filter_map(|n| n.parse().ok()).collect()
}

/// Returns the process `pid`, if it runs. No component has pid 1.
pub(crate) fn open(pid: u32) -> Option<Process> {
    Process::open(pid).ok()?.filter(|_| pid > 1)
}

/// Returns the identity of a process that runs `program`.
pub(crate) fn identify(process: &Process, program: &str) -> Identity {
    Identity {
        pid: process.pid(),
        start_ticks: process.start_ticks,
        boot_id: process.boot_id.clone(),
        program: program.to_owned(),
    }
}

/// Returns the process with this identity, if it still runs. Another process that reuses its pid does not count.
pub(crate) fn find(files: &dyn Files, identity: &Identity) -> Option<Process> {
    let Identity { pid, program, .. } = identity;
    open(*pid)
        .filter(|it| identify(it, program) == *identity && runs_program(&arguments(files, *pid), program))
}

/// Whether an unreaped child has exited or was killed. A killed process may linger until its pending writes finish, but does no more work.
pub(crate) fn is_dying(files: &dyn Files, pid: u32) -> bool {
    let read = |name: &str| small_files::read_text(files, &proc_file(pid, name)).unwrap_or_default();
    is_exiting(&read("stat")).unwrap_or(true) || kill_is_pending(&read("status"))
}

/// Whether /proc/PID/status shows a pending SIGKILL for the thread or the process.
fn kill_is_pending(status: &str) -> bool {
    status
        .lines()
        .filter_map(|line| {
            line.strip_prefix("SigPnd:")
                .or_else(|| line.strip_prefix("ShdPnd:"))
        })
        .filter_map(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .any(|mask| mask & KILL_PENDING != 0)
}

/// Sends SIGTERM to an unreaped child. Ignores a child that has already exited.
pub(crate) fn terminate(pid: u32) {
    if let Some(pid) = to_pid(pid) {
        let _ = kill_process(pid, Signal::TERM);
    }
}

/// Kills a process and its forks by sending SIGKILL to its process group.
pub(crate) fn kill_with_forks(pid: u32) {
    if let Some(pid) = to_pid(pid) {
        let _ = kill_process_group(pid, Signal::KILL);
    }
}

fn to_pid(pid: u32) -> Option<Pid> {
    // No component has pid 1 or process group 1, and a signal to pid 0 would reach this process's own process group.
    i32::try_from(pid).ok().filter(|p| *p > 1).and_then(Pid::from_raw)
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_env::Env;

    #[test]
    fn a_program_name_may_contain_parentheses() {
        let odd = "123 (a) R (b) S 1 123 123 0 -1 4194304 100 0 0 0 0 0 0 0 20 0 1 0 170907 3133440 418";
        assert_eq!(is_exiting(odd), Some(false));
        assert_eq!(is_exiting(&odd.replace("4194304", "4194308")), Some(true));
        assert_eq!(is_exiting("123 (x) S 1"), None);
        assert_eq!(is_exiting(""), None);
    }

    #[test]
    fn a_killed_child_counts_as_dying_at_once() {
        let env = Env::real();
        let files = env.files().as_ref();
        assert!(!is_dying(files, std::process::id()));
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        assert!(!is_dying(files, child.id()));
        child.kill().unwrap();
        assert!(is_dying(files, child.id()), "at once");
        child.wait().unwrap();
        assert!(is_dying(files, child.id()));
        assert!(kill_is_pending(
            "SigPnd:\t0000000000000100\nShdPnd:\t0000000000000000\n"
        ));
        assert!(!kill_is_pending(
            "SigPnd:\t0000000000000001\nSigBlk:\t0000000000000100\n"
        ));
    }

    #[test]
    fn programs_are_known_by_their_file_name() {
        for (command_line, expected) in [
            ("/usr/bin/redis-server 127.0.0.1:7201", true),
            ("bash /opt/redis-server --port", true),
            ("vim -R /opt/redis-server", false),
            ("/usr/bin/redis-server-old", false),
            ("", false),
        ] {
            let args: Vec<_> = command_line.split_whitespace().map(str::to_owned).collect();
            assert_eq!(runs_program(&args, "redis-server"), expected, "{command_line}");
        }
    }

    #[tokio::test]
    async fn a_reused_pid_does_not_match_the_identity() {
        let env = Env::real();
        let files = env.files().as_ref();
        let own = open(std::process::id()).unwrap();
        let exe = std::env::current_exe().unwrap();
        let identity = identify(&own, exe.file_name().unwrap().to_str().unwrap());
        assert!(find(files, &identity).is_some());
        let is_alive_with = |change: fn(&mut Identity)| {
            let mut other = identity.clone();
            change(&mut other);
            find(files, &other).is_some()
        };
        assert!(!is_alive_with(|other| other.start_ticks += 1));
        assert!(!is_alive_with(|other| other.boot_id = "another boot".into()));
        assert!(!is_alive_with(|other| other.program = "redis-server".into()));
    }
}

//! Provides a handle on a process that need not be a child of this one.
//!
//! The kernel reuses pids, but the pid, the start time and the boot id together are unique. The handle is a pidfd, so its signals can't
//! reach a later process with the same pid.

use crate::files::if_found;
use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, kill_process_group, pidfd_open, pidfd_send_signal, waitid,
};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A handle on a process. Dropping the handle leaves the process running.
pub struct Process {
    pid: Pid,
    pidfd: AsyncFd<OwnedFd>,
    /// The start time in clock ticks since boot.
    pub start_ticks: u64,
    /// The kernel's id for the boot in which the process started.
    pub boot_id: String,
}

impl Process {
    /// Returns the process with this pid, if it runs. Blocks, and needs a tokio runtime.
    pub fn open(pid: u32) -> io::Result<Option<Process>> {
        let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
            return Ok(None);
        };
        // Open the pidfd before reading the start time. In the other order, the pid could be reused between the two steps.
        let pidfd = match pidfd_open(pid, PidfdFlags::empty()) {
            // `INVAL` and `NOENT` mean that the pid now belongs to a thread.
            Err(Errno::SRCH | Errno::INVAL | Errno::NOENT) => return Ok(None),
            opened => opened?,
        };
        let stat = read_stat(pid)?;
        let Some(start_ticks) = stat.as_deref().and_then(start_ticks) else {
            return Ok(None);
        };
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        Ok(Some(Process {
            pid,
            #[expect(
                deprecated,
                reason = "it is sound for an OwnedFd, and its replacement is unsafe"
            )]
            pidfd: AsyncFd::with_interest(pidfd, Interest::READABLE)?,
            start_ticks,
            boot_id: boot.trim().to_owned(),
        }))
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.pid.as_raw_pid().unsigned_abs()
    }

    /// Waits until all threads of the process have ended, so that its ports and locks are free. Cancel-safe.
    pub async fn wait_for_end(&self) {
        // The wait fails only while the runtime shuts down. The process may still run then, so this function must not return.
        if self.pidfd.readable().await.is_err() {
            std::future::pending().await
        }
    }

    /// Sends `signal`, unless the process has ended.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(&self.pidfd, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Kills any children that outlived the ended process, such as a child that a Redis server forked. Returns the process's exit status if
    /// the caller is the process's parent.
    pub fn reap(&self) -> Option<ExitStatus> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        let status = waitid(WaitId::PidFd(self.pidfd.as_fd()), options);
        // The process group's id is the pid of the ended process. The kernel does not reuse that pid while the process group has members.
        // So if a live process has the pid now, the old process group is gone. A process group with this id then belongs to the new
        // process, and must not be killed.
        if matches!(Process::open(self.pid()), Ok(None)) {
            // The call fails if the process group is empty, which is the usual case.
            let _ = kill_process_group(self.pid, Signal::KILL);
        }
        let status = status.ok()??;
        let exited = status.exit_status().map(|code| code << 8);
        exited.or(status.terminating_signal()).map(ExitStatus::from_raw)
    }
}

fn read_stat(pid: Pid) -> io::Result<Option<String>> {
    match std::fs::read(format!("/proc/{pid}/stat")) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::SRCH) => Ok(None),
        result => if_found(result.map(|stat| String::from_utf8_lossy(&stat).into_owned())),
    }
}

/// Returns the start time in a line of proc_pid_stat(5), or `None` for a zombie. A zombie that still has other threads counts as running.
fn start_ticks(stat: &str) -> Option<u64> {
    // The second field is the program's name in parentheses, which may contain anything.
    let (_, rest) = stat.rsplit_once(") ")?;
    let field = |number: usize| rest.split(' ').nth(number - 3);
    let (state, threads) = (field(3)?, field(20)?);
    let has_ended = matches!((state, threads), ("Z" | "X", "0" | "1"));
    field(22).filter(|_| !has_ended)?.parse().ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_program_name_may_contain_parentheses() {
        let odd = "123 (a) R (b) S 1 123 123 0 -1 4194304 100 0 0 0 0 0 0 0 20 0 1 0 170907 3133440 418";
        assert_eq!(super::start_ticks(odd), Some(170_907));
    }
}

//! Reads and writes pid files. Such a file holds `PID START-TIME BOOT-ID`, which no later process shares.

use crate::directory::{failed, read_text, write_text};
use redoubt_env::Process;
use redoubt_env::files::if_found;
use std::io;
use std::path::Path;

/// Returns the process that a pid file names, if it still runs. Blocks.
pub(crate) fn adopt(pid_file: &Path) -> io::Result<Option<Process>> {
    let recorded = if_found(read_text(pid_file))
        .map_err(failed("read", pid_file))?
        .unwrap_or_default();
    let Some(Ok(pid)) = recorded.split(' ').next().map(str::parse) else {
        return Ok(None);
    };
    Ok(Process::open(pid)?.filter(|process| line_of(process) == recorded))
}

/// Writes the pid file of a new process, if it still runs. Blocks.
pub(super) fn record(pid: u32, pid_file: &Path) -> io::Result<Option<Process>> {
    let process = Process::open(pid)?;
    if let Some(process) = &process {
        write_text(pid_file, &line_of(process))?;
    }
    Ok(process)
}

fn line_of(process: &Process) -> String {
    format!("{} {} {}\n", process.pid(), process.start_ticks, process.boot_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[tokio::test]
    async fn only_the_recorded_live_process_is_adopted() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("server.pid");
        let is_adopted = |line: &str| {
            write_text(&file, line).unwrap();
            adopt(&file).unwrap().is_some()
        };
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let process = record(child.id(), &file).unwrap().unwrap();
        let line = read_text(&file).unwrap();
        let [pid, start, boot] = line.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        assert!(is_adopted(&line));
        assert!(!is_adopted(&format!("{pid} 1{start} {boot}")), "a reused pid");
        assert!(!is_adopted(&format!("{pid} {start} 1{boot}")), "another boot");
        for damaged in ["", "\0\0", "0 0 0", "-1 0 0"] {
            assert!(!is_adopted(damaged), "{damaged:?}");
        }
        child.kill().unwrap();
        process.wait_for_end().await;
        assert!(!is_adopted(&line), "a zombie");
        child.wait().unwrap();
        assert!(!is_adopted(&line), "a reaped process");
    }
}

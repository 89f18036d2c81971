//! Counts the instructions of the nodes and the proxy with callgrind.
//!
//! The count leaves out the kernel, and needs no hardware counters.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tokio::process::Command;

/// A directory of Redoubt's programs, in which the node and the proxy run under callgrind.
pub(crate) struct Callgrind(TempDir);

impl Callgrind {
    /// Prepares the directory for the programs in `programs`.
    ///
    /// # Errors
    /// When valgrind is missing.
    pub(crate) async fn prepare(programs: &Path) -> Result<Callgrind, String> {
        let version = Command::new("valgrind").arg("--version").output().await;
        version.map_err(|e| format!("valgrind can't be started: {e}"))?;
        let dir = TempDir::new().expect("a temporary directory");
        // `redoubt dev up` starts the programs beside its own file, so a link would not do.
        for name in ["redoubt", "redoubt-replay"] {
            fs::copy(programs.join(name), dir.path().join(name)).expect("a copy of a program");
        }
        for name in ["redoubt-journal", "redoubt-proxy"] {
            let script = format!(
                "#!/bin/sh\nexec valgrind --quiet --tool=callgrind --instr-atstart=no --callgrind-out-file='{}/%p' '{}' \"$@\"\n",
                dir.path().display(),
                programs.join(name).display()
            );
            let path = dir.path().join(name);
            fs::write(&path, script).expect("a script");
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("a script's mode");
        }
        Ok(Callgrind(dir))
    }

    pub(crate) fn programs(&self) -> PathBuf {
        self.0.path().to_owned()
    }

    /// Starts counting in a process. The process is many times slower from then on.
    pub(crate) async fn begin(&self, pid: u32) -> Result<(), String> {
        send(pid, &["instrumentation", "on"]).await
    }

    /// Returns the instructions of a process since [`Callgrind::begin`], or since the last call.
    pub(crate) async fn take_count(&self, pid: u32) -> Result<u64, String> {
        send(pid, &["dump"]).await?;
        // The dumps of a process are numbered from 1.
        let dumps = (1..).map_while(|n| fs::read_to_string(self.0.path().join(format!("{pid}.{n}"))).ok());
        let count = dumps.last().and_then(|dump| parse(&dump));
        count.ok_or_else(|| format!("callgrind has written no count for the process {pid}"))
    }
}

/// Sends a command to the callgrind of a process, and waits until it has run.
async fn send(pid: u32, command: &[&str]) -> Result<(), String> {
    let mut vgdb = Command::new("vgdb");
    let output = vgdb.arg(format!("--pid={pid}")).args(command).output().await;
    let output = output.map_err(|e| format!("vgdb can't be started: {e}"))?;
    let failure = || format!("vgdb has failed: {}", String::from_utf8_lossy(&output.stderr));
    output.status.success().then_some(()).ok_or_else(failure)
}

fn parse(dump: &str) -> Option<u64> {
    let summary = dump.lines().find_map(|line| line.strip_prefix("summary: "))?;
    summary.parse().ok()
}

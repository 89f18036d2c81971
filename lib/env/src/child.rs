//! Runs another program as a child process.

use crate::simulation::simulator;
use std::io;
use std::process::Stdio;
use tokio::process::Command;

/// A child process without standard input and output. Dropping it kills the process.
pub struct Child {
    pid: u32,
    /// `None` if the process is simulated.
    process: Option<tokio::process::Child>,
}

impl Child {
    /// Starts `command`.
    ///
    /// # Errors
    /// When the program can't be started.
    pub fn start(mut command: Command) -> io::Result<Child> {
        if let Some(simulator) = simulator() {
            let pid = simulator.start_child(command.as_std())?;
            return Ok(Child { pid, process: None });
        }
        command.stdin(Stdio::null());
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Child {
            pid: process.id().unwrap_or_default(),
            process: Some(process),
        })
    }

    /// Runs `command` to its end, and returns its standard output.
    ///
    /// # Errors
    /// When the program can't be started.
    pub async fn output_of(mut command: Command) -> io::Result<Vec<u8>> {
        if let Some(simulator) = simulator() {
            return Ok(simulator.output_of(command.as_std()));
        }
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
        Ok(output.await?.stdout)
    }

    /// Returns the process id.
    pub const fn pid(&self) -> u32 {
        self.pid
    }

    /// Asks the kernel to kill this process first if memory runs out. A system without that setting ignores the request.
    pub fn prefer_for_oom_kill(&self) {
        if self.process.is_some() {
            drop(std::fs::write(
                format!("/proc/{}/oom_score_adj", self.pid),
                "1000",
            ));
        }
    }

    /// Whether the process has ended.
    pub fn has_ended(&mut self) -> bool {
        match &mut self.process {
            Some(process) => matches!(process.try_wait(), Ok(Some(_))),
            None => simulator().is_none_or(|simulator| !simulator.is_running(self.pid)),
        }
    }

    /// Kills the process, and does not wait for its end.
    pub(crate) fn start_kill(&mut self) {
        match (&mut self.process, simulator()) {
            // An error means that the process has already ended.
            (Some(process), _) => drop(process.start_kill()),
            (None, Some(simulator)) => simulator.kill(self.pid),
            (None, None) => {}
        }
    }

    /// Kills the process, and waits for its end.
    pub async fn kill(&mut self) {
        self.start_kill();
        if let Some(process) = &mut self.process {
            drop(process.wait().await);
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.start_kill();
    }
}

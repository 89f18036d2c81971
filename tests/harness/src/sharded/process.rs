//! Runs a process that a test can start again with the same arguments.

use crate::Program;
use rustix::process::Signal;
use std::path::PathBuf;

/// A command line, and its process while that runs. Dropping the handle kills the process.
pub struct Process {
    /// The arguments for the next start.
    pub args: Vec<String>,
    /// The extra environment variables for the next start.
    pub env: Vec<(&'static str, String)>,
    /// The user id for the next start. This needs root.
    pub user: Option<u32>,
    executable: String,
    log: PathBuf,
    program: Option<Program>,
}

impl Process {
    /// Prepares a Redoubt program, or any program with an absolute path. `line` holds arguments, separated by spaces.
    pub fn new(executable: &str, line: &str, log: PathBuf) -> Process {
        Process {
            args: line.split_whitespace().map(str::to_owned).collect(),
            env: Vec::new(),
            user: None,
            executable: executable.to_owned(),
            log,
            program: None,
        }
    }

    /// Adds a flag for the next start, or replaces its value.
    pub fn set_flag(&mut self, flag: &str, value: impl ToString) {
        self.remove_flag(flag);
        self.args.extend([flag.to_owned(), value.to_string()]);
    }

    /// Removes a flag and its value for the next start.
    pub fn remove_flag(&mut self, flag: &str) {
        if let Some(at) = self.args.iter().position(|arg| arg == flag) {
            self.args.drain(at..at + 2);
        }
    }

    /// Starts the process, unless it runs.
    pub fn start(&mut self) {
        if self.has_ended() {
            let args = Vec::from_iter(self.args.iter().map(String::as_str));
            self.program = Some(Program::start_as(
                self.user,
                &self.env,
                &self.executable,
                &args,
                &self.log,
            ));
        }
    }

    /// Sends SIGKILL, and waits for the exit.
    pub async fn kill(&mut self) {
        if let Some(program) = self.program.take() {
            program.kill().await;
        }
    }

    /// Sends SIGTERM, and waits for the exit.
    pub async fn stop(&mut self) -> std::process::ExitStatus {
        self.program.take().expect("the process runs").stop().await
    }

    /// Kills the process and starts it again.
    pub async fn restart(&mut self) {
        self.kill().await;
        self.start();
    }

    /// Sends SIGSTOP.
    pub fn pause(&self) {
        self.program().signal(Signal::STOP);
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.program().signal(Signal::CONT);
    }

    /// Returns the running program.
    pub fn program(&self) -> &Program {
        self.program.as_ref().expect("the process runs")
    }

    /// Whether the test has started the process, and has not ended it.
    pub fn is_started(&self) -> bool {
        self.program.is_some()
    }

    /// Whether no process runs.
    pub fn has_ended(&mut self) -> bool {
        self.program.as_mut().is_none_or(Program::has_ended)
    }

    /// Returns the output of all runs.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A `Program` prints its log itself.
        if std::thread::panicking() && self.program.is_none() {
            eprintln!("--- {} (ended):\n{}", self.log.display(), self.log());
        }
    }
}

//! Runs a process that a test can start again with the same arguments.

use crate::{Program, binary};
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
    /// The command that enters the process's namespace, or nothing.
    pub(crate) namespace: Vec<String>,
    pub(crate) executable: String,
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
            namespace: Vec::new(),
            executable: executable.to_owned(),
            log,
            program: None,
        }
    }

    /// Adds arguments, separated by spaces, for the next start.
    pub fn add_flags(&mut self, line: &str) {
        self.args.extend(line.split_whitespace().map(str::to_owned));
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
        if !self.has_ended() {
            return;
        }
        let mut words = self.namespace.clone();
        words.push(match words.is_empty() {
            true => self.executable.clone(),
            false => binary(&self.executable).display().to_string(),
        });
        let args = Vec::from_iter(words[1..].iter().chain(&self.args).map(String::as_str));
        let program = Program::start_as(self.user, &self.env, &words[0], &args, &self.log);
        self.program = Some(program);
    }

    /// Sends SIGKILL, and waits for the exit.
    pub async fn kill(&mut self) {
        if let Some(program) = self.program.take() {
            program.kill().await;
        }
    }

    /// Sends SIGTERM, and waits for the exit.
    pub async fn stop(&mut self) -> std::process::ExitStatus {
        self.take().stop().await
    }

    /// Like [`Process::stop`]. Asserts that the process was still running, and that it exits cleanly.
    pub async fn stop_cleanly(&mut self) {
        assert!(!self.has_ended(), "{} ended by itself", self.executable);
        let status = self.stop().await;
        assert!(status.success(), "{} ended with {status}", self.executable);
    }

    /// Waits until the process exits by itself.
    pub async fn wait_for_exit(&mut self, timeout: std::time::Duration) -> std::process::ExitStatus {
        self.take().wait_for_exit(timeout).await
    }

    /// Kills the process and starts it again.
    pub async fn restart(&mut self) {
        self.kill().await;
        self.start();
    }

    /// Sends a signal to the running program.
    pub fn signal(&self, signal: Signal) {
        self.program().signal(signal);
    }

    /// Sends SIGSTOP.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Takes the running program out, for a caller that awaits its end.
    pub(crate) fn take(&mut self) -> Program {
        self.program.take().expect("the process runs")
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

    /// Returns the log's path and its last `count` lines, to explain a failure.
    pub fn end_of_log(&self, count: usize) -> String {
        let log = self.log();
        let lines = Vec::from_iter(log.lines());
        let end = lines[lines.len().saturating_sub(count)..].join("\n");
        format!("--- {}\n{end}\n", self.log.display())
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

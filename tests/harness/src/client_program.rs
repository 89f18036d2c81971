//! Runs a Python, Java, Go, PHP or Node.js program from `tests/clients/`. Each program uses a client library as an application would.
//!
//! Such a program prints one line for each check that passed. It also prints a line when the test must act, and then waits for a line on
//! its standard input. It shares the test's standard error.

use redoubt_env::planted::patience;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// Returns the full path of a file that `make clients` has installed. `relative_path` is relative to the installation directory, which is
/// `REDOUBT_CLIENTS_DIR` if that variable is set. Otherwise it is `clients` in Cargo's target directory.
fn installed_path(relative_path: &str) -> PathBuf {
    let dir = std::env::var_os("REDOUBT_CLIENTS_DIR").map_or_else(
        || {
            let exe = std::env::current_exe().expect("the test's own path");
            let found = exe
                .ancestors()
                .map(|dir| dir.join("clients"))
                .find(|dir| dir.is_dir());
            found.expect("TARGET/clients, which `make clients` installs")
        },
        PathBuf::from,
    );
    let path = dir.join(relative_path);
    assert!(
        path.exists(),
        "the client libraries are not installed ({} is missing): `make clients` installs them",
        path.display()
    );
    path
}

/// A running client program. Dropping the handle kills it.
pub struct ClientProgram {
    name: String,
    child: Child,
    input: ChildStdin,
    output_lines: Lines<BufReader<ChildStdout>>,
}

impl ClientProgram {
    /// Starts `tests/clients/NAME` with these arguments. The name's extension selects the language. A Go or Rust program must already be built.
    pub fn start(name: &str, args: &[&str]) -> ClientProgram {
        ClientProgram::start_with_env(name, args, &[])
    }

    /// Like [`ClientProgram::start`], with further environment variables.
    pub fn start_with_env(name: &str, args: &[&str], env: &[(String, String)]) -> ClientProgram {
        let mut command = ClientProgram::command(name);
        command.args(args).envs(env.iter().cloned());
        ClientProgram::spawn(name, command)
    }

    /// Like [`ClientProgram::start`], in the network namespace of the process `pid`.
    pub fn start_in_network_of(pid: u32, name: &str, args: &[&str]) -> ClientProgram {
        let (program, mut command) = (ClientProgram::command(name).into_std(), Command::new("nsenter"));
        command
            .args(["--net", "--target", &pid.to_string()])
            .arg(program.get_program());
        command.args(program.get_args()).args(args);
        command.envs(
            program
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        ClientProgram::spawn(name, command)
    }

    fn command(name: &str) -> Command {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients");
        if name.ends_with(".py") {
            let mut command = Command::new(installed_path("python/bin/python"));
            // `-B` stops Python from leaving compiled files in the source tree.
            command.arg("-B").arg(dir.join(name));
            command
        } else if name.ends_with(".java") {
            let mut command = Command::new("java");
            command
                .env("CLASSPATH", installed_path("java").join("*"))
                .arg(dir.join(name));
            command
        } else if name.ends_with(".php") {
            let mut command = Command::new("php");
            command.arg(dir.join(name));
            command
        } else if let Some(program) = name.strip_suffix(".rs") {
            Command::new(crate::binary(program))
        } else if let Some(program) = name.strip_suffix(".go") {
            Command::new(installed_path(program))
        } else {
            let mut command = Command::new("node");
            command
                .env("NODE_PATH", installed_path("node/node_modules"))
                .arg(dir.join(name));
            command
        }
    }

    fn spawn(name: &str, mut command: Command) -> ClientProgram {
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut child = command
            .spawn()
            .unwrap_or_else(|e| panic!("{name} does not start, `make clients` installs what it needs: {e}"));
        let stdout = BufReader::new(child.stdout.take().expect("its output is piped"));
        ClientProgram {
            name: name.to_owned(),
            input: child.stdin.take().expect("its input is piped"),
            child,
            output_lines: stdout.lines(),
        }
    }

    /// Returns the program's next line, or `None` at the end of its output.
    ///
    /// # Panics
    /// When no line arrives in time.
    pub async fn next_line(&mut self, timeout: Duration) -> Option<String> {
        let line = tokio::time::timeout(patience(timeout), self.output_lines.next_line()).await;
        let line = line.unwrap_or_else(|_| panic!("{} says nothing for {timeout:?}", self.name));
        let line = line.expect("what it says is text");
        if let Some(line) = &line {
            println!("{}: {line}", self.name);
        }
        line
    }

    /// Waits until the program prints `line`, and returns the lines before it.
    ///
    /// # Panics
    /// When the program exits first, or prints nothing for longer than the timeout.
    pub async fn wait_for_line(&mut self, line: &str, timeout: Duration) -> Vec<String> {
        let mut before = Vec::new();
        loop {
            let Some(next) = self.next_line(timeout).await else {
                let status = self.child.wait().await;
                panic!("{} ended before it said {line:?}: {status:?}", self.name);
            };
            if next == line {
                return before;
            }
            before.push(next);
        }
    }

    /// Writes a line to the program's standard input.
    pub async fn input(&mut self, line: &str) {
        let text = format!("{line}\n");
        let written = self.input.write_all(text.as_bytes()).await;
        written.unwrap_or_else(|e| panic!("{} does not listen: {e}", self.name));
    }

    /// Waits until the program exits, and returns its remaining lines.
    ///
    /// # Panics
    /// When the program fails, or prints nothing for longer than the timeout.
    pub async fn wait_for_exit(mut self, timeout: Duration) -> Vec<String> {
        let mut lines = Vec::new();
        while let Some(line) = self.next_line(timeout).await {
            lines.push(line);
        }
        let status = tokio::time::timeout(patience(timeout), self.child.wait()).await;
        let status = status
            .unwrap_or_else(|_| panic!("{} does not end", self.name))
            .expect("its exit status");
        assert!(status.success(), "{} ended with {status}", self.name);
        lines
    }
}

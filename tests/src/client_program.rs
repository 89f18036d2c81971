//! Runs a Python, Java, Go or Node.js program from `tests/clients/`, which uses a client library as an application would.
//!
//! Such a program prints one line for each check that passed. It also prints a line when the test must act, and then waits for a line on
//! its standard input. It shares the test's standard error.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// Returns the path of `what` among the libraries that `make clients` installs. They are in `REDOUBT_CLIENTS_DIR`, or in `clients` next to
/// this test's profile directory.
fn installed(what: &str) -> PathBuf {
    let dir = std::env::var_os("REDOUBT_CLIENTS_DIR").map_or_else(
        || {
            let exe = std::env::current_exe().expect("the test's own path");
            let target = exe.ancestors().nth(3).expect("target/PROFILE/deps/TEST");
            target.join("clients")
        },
        PathBuf::from,
    );
    let path = dir.join(what);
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
    tell: ChildStdin,
    told: Lines<BufReader<ChildStdout>>,
}

impl ClientProgram {
    /// Starts `tests/clients/NAME` with these arguments. The name's extension selects the language. A Go program must already be built.
    pub fn start(name: &str, args: &[&str]) -> ClientProgram {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients");
        let mut command = if name.ends_with(".py") {
            let mut command = Command::new(installed("python/bin/python"));
            // `-B` stops Python from leaving compiled files in the source tree.
            command.arg("-B").arg(dir.join(name));
            command
        } else if name.ends_with(".java") {
            let mut command = Command::new("java");
            command
                .env("CLASSPATH", installed("java").join("*"))
                .arg(dir.join(name));
            command
        } else if let Some(program) = name.strip_suffix(".go") {
            Command::new(installed(program))
        } else {
            let mut command = Command::new("node");
            command
                .env("NODE_PATH", installed("node/node_modules"))
                .arg(dir.join(name));
            command
        };
        command
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut child = command
            .spawn()
            .unwrap_or_else(|e| panic!("{name} does not start, `make clients` installs what it needs: {e}"));
        let told = BufReader::new(child.stdout.take().expect("its output is piped"));
        ClientProgram {
            name: name.to_owned(),
            tell: child.stdin.take().expect("its input is piped"),
            child,
            told: told.lines(),
        }
    }

    /// Returns the program's next line, or `None` at the end of its output.
    ///
    /// # Panics
    /// When no line arrives in time.
    async fn next(&mut self, within: Duration) -> Option<String> {
        let line = tokio::time::timeout(within, self.told.next_line()).await;
        let line = line.unwrap_or_else(|_| panic!("{} says nothing for {within:?}", self.name));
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
    pub async fn until(&mut self, line: &str, within: Duration) -> Vec<String> {
        let mut before = Vec::new();
        loop {
            let Some(next) = self.next(within).await else {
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
    pub async fn tell(&mut self, line: &str) {
        let text = format!("{line}\n");
        let told = self.tell.write_all(text.as_bytes()).await;
        told.unwrap_or_else(|e| panic!("{} does not listen: {e}", self.name));
    }

    /// Waits until the program exits, and returns its remaining lines.
    ///
    /// # Panics
    /// When the program fails, or prints nothing for longer than the timeout.
    pub async fn end(mut self, within: Duration) -> Vec<String> {
        let mut said = Vec::new();
        while let Some(line) = self.next(within).await {
            said.push(line);
        }
        let status = tokio::time::timeout(within, self.child.wait()).await;
        let status = status
            .unwrap_or_else(|_| panic!("{} does not end", self.name))
            .expect("its exit status");
        assert!(status.success(), "{} ended with {status}", self.name);
        said
    }
}

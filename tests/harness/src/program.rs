//! Runs a single Redoubt program without `redoubt dev up`.

use crate::signal::{describe_threads, send_signal, state_and_parent};
use rustix::process::{Pid, Signal, kill_process};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// Returns the path of a Redoubt program, in `REDOUBT_BIN_DIR` or near this test's executable.
pub fn binary(name: &str) -> PathBuf {
    if let Some(dir) = std::env::var_os("REDOUBT_BIN_DIR") {
        return Path::new(&dir).join(name);
    }
    let exe = std::env::current_exe().expect("the test's own path");
    // A test is below the directory of the programs, and the benchmark is inside it.
    let programs = exe.ancestors().find(|dir| dir.join("redoubt").is_file());
    programs
        .expect("the programs, which `make test-build` builds")
        .join(name)
}

/// Finds another project's program on the PATH.
///
/// # Panics
/// If the PATH lacks it.
pub fn on_path(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // A user's PATH may lack this directory.
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    let found = dirs.map(|dir| dir.join(name)).find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("{name} is not on the PATH: run the tests through `make`"))
}

/// Enables the planted `bugs` for `command`, in addition to the bugs that the test's environment enables. Also sets the log level, and the
/// numbers of a proxy's and a node's threads.
pub(crate) fn plant_bugs(command: &mut Command, bugs: &str) {
    let inherited = std::env::var("REDOUBT_PLANTED_BUGS").unwrap_or_default();
    let all: Vec<&str> = [inherited.as_str(), bugs]
        .into_iter()
        .filter(|b| !b.is_empty())
        .collect();
    command
        .env("REDOUBT_PLANTED_BUGS", all.join(","))
        .env("RUST_LOG", "info,openraft=error");
    if let Ok(threads) = std::env::var("PROXY_THREADS") {
        // Spread the clients over the threads. A test has few clients, so the first thread would otherwise serve all of them.
        command
            .env("REDOUBT_PROXY_THREADS", threads)
            .env("REDOUBT_PROXY_CLIENTS_PER_THREAD", "1");
    }
    if let Ok(threads) = std::env::var("NODE_THREADS") {
        command.env("REDOUBT_NODE_THREADS", threads);
    }
}

/// Returns the process ids of the scratch servers whose working directory is below `dir`.
pub(crate) fn scratch_servers(dir: &Path) -> Vec<u32> {
    let Ok(home) = std::fs::canonicalize(dir) else {
        return Vec::new();
    };
    let is_scratch = |pid: &u32| {
        let cwd = std::fs::read_link(format!("/proc/{pid}/cwd"));
        cwd.is_ok_and(|cwd| cwd.starts_with(&home) && cwd.to_string_lossy().contains("/redoubt-scratch-"))
    };
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|process| process.file_name().to_str()?.parse().ok());
    pids.filter(is_scratch).collect()
}

/// Sends SIGKILL, unless the process has ended already.
pub(crate) fn kill(pid: u32) {
    if let Some(pid) = Pid::from_raw(pid as i32) {
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// Runs `redoubt` with `args`. Returns the exit code, stdout and stderr.
pub async fn redoubt(args: &[&str]) -> (i32, String, String) {
    redoubt_with_env(&[], args).await
}

/// Returns the stdout of a run of [`redoubt`].
///
/// # Panics
/// When the exit code is not 0.
#[track_caller]
pub fn succeeded((code, out, err): (i32, String, String)) -> String {
    assert_eq!(code, 0, "{out}{err}");
    out
}

/// Splits a command line at its spaces. No argument may be empty or contain a space.
pub fn words_of(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Like [`redoubt`], with extra environment variables.
pub async fn redoubt_with_env(env: &[(&'static str, String)], args: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(binary("redoubt"));
    command.envs(env.iter().map(|(name, value)| (name, value)));
    let output = command.args(args).stdin(Stdio::null()).output().await;
    let output = output.expect("redoubt runs");
    let text = |b: Vec<u8>| String::from_utf8_lossy(&b).into_owned();
    let code = output.status.code().unwrap_or(-1);
    (code, text(output.stdout), text(output.stderr))
}

/// A running program. Dropping the handle kills it.
pub struct Program {
    child: Child,
    log: PathBuf,
    starts_scratch_servers: bool,
}

impl Program {
    /// Starts `name` with `args`, and appends its output to the file `log`.
    pub fn start(name: &str, args: &[&str], log: &Path) -> Program {
        Program::start_with_env(&[], name, args, log)
    }

    /// Like [`Program::start`], with extra environment variables.
    pub fn start_with_env(env: &[(&'static str, String)], name: &str, args: &[&str], log: &Path) -> Program {
        Program::start_as(None, env, name, args, log)
    }

    /// Like [`Program::start_with_env`]. A `user` id lets routing rules tell the program's packets from others. It needs root, and the program
    /// keeps root's access to files.
    pub(crate) fn start_as(
        user: Option<u32>,
        env: &[(&'static str, String)],
        name: &str,
        args: &[&str],
        log: &Path,
    ) -> Program {
        let file = std::fs::OpenOptions::new().create(true).append(true).open(log);
        let file = file.expect("a log file");
        let mut command = Command::new(binary(name));
        if let Some(user) = user {
            command = Command::new("setpriv");
            command.args(["--inh-caps=+dac_override", "--ambient-caps=+dac_override"]);
            command.arg(format!("--reuid={user}")).arg(binary(name));
        }
        plant_bugs(&mut command, "");
        command
            // The default directory for files that the program saves.
            .env("REDOUBT_ASIDE_DIR", log.parent().expect("a log in a directory"))
            .envs(env.iter().map(|(name, value)| (name, value)))
            .args(args)
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a log file"))
            .stderr(file)
            .kill_on_drop(true);
        let child = command
            .spawn()
            .unwrap_or_else(|e| panic!("{name} does not start: {e}"));
        Program {
            child,
            log: log.to_owned(),
            starts_scratch_servers: matches!(name.rsplit('/').next(), Some("redoubt-replay" | "redoubt")),
        }
    }

    /// Returns the process id. The program must be running.
    pub fn pid(&self) -> u32 {
        self.child.id().expect("the program runs")
    }

    /// Sends a signal to the program.
    pub fn signal(&self, signal: Signal) {
        send_signal(self.pid(), signal).expect("the program can be signalled");
    }

    /// Sends SIGTERM and waits for the exit.
    ///
    /// # Panics
    /// When the program still runs after the time that systemd allows by default.
    pub async fn stop(self) -> std::process::ExitStatus {
        self.signal(Signal::TERM);
        self.wait_for_exit(Duration::from_secs(90)).await
    }

    /// Sends SIGKILL and waits for the exit.
    pub async fn kill(mut self) {
        self.kill_scratch_servers();
        self.child.kill().await.expect("the program can be killed");
    }

    /// Kills the program's scratch servers, which would outlive its SIGKILL. Even an idle replay runs one briefly when it starts. The
    /// program is left suspended, so that it starts no other.
    fn kill_scratch_servers(&self) {
        let Some(pid) = self.child.id().filter(|_| self.starts_scratch_servers) else {
            return;
        };
        self.signal(Signal::STOP);
        for server in scratch_servers(Path::new("/")) {
            let found = state_and_parent(Path::new(&format!("/proc/{server}")));
            if found.is_some_and(|(_, parent)| parent == pid) {
                kill(server);
            }
        }
    }

    /// Waits until the program exits by itself.
    ///
    /// # Panics
    /// When it does not exit in time.
    pub async fn wait_for_exit(mut self, timeout: Duration) -> std::process::ExitStatus {
        let ended = tokio::time::timeout(redoubt_env::planted::patience(timeout), self.child.wait()).await;
        let ended = ended.unwrap_or_else(|_| {
            let (log, threads) = (self.log.display(), describe_threads(self.pid()));
            panic!("the program of {log} goes on after {timeout:?}. Its threads:\n{threads}")
        });
        ended.expect("the program ends")
    }

    /// Whether the program has exited.
    pub fn has_ended(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(_)))
    }

    /// Returns the log, including the output of earlier programs that used the same file.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.kill_scratch_servers();
        if std::thread::panicking() {
            eprintln!("--- {}:\n{}", self.log.display(), self.log());
        }
    }
}

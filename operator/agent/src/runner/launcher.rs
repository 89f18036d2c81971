//! Starts a process so that it never runs without a pid file.
//!
//! 1. The agent starts a copy of itself, the launcher, which waits on a pipe.
//! 2. The agent writes the launcher's pid file.
//! 3. The agent sends a byte. The launcher executes the program, which keeps the launcher's pid and start time.
//!
//! If the agent dies before step 3, the pipe closes and the launcher exits. So a restarted agent finds a pid file for every running
//! program, and never starts a second copy.

use super::pid_file;
use crate::directory::{Directory, failed};
use crate::render::Role;
use redoubt_env::Process;
use rustix::process::{Signal, set_parent_process_death_signal};
use std::convert::Infallible;
use std::fs::OpenOptions;
use std::io::{self, PipeWriter, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};

/// The first argument that makes `redoubt-agent` a launcher.
const LAUNCH: &str = "--launch";
/// The same for a program that must not outlive the agent.
const LAUNCH_TRIAL: &str = "--launch-trial";
/// The prefixes of environment variables that are meant only for the agent. The processes that the agent starts don't inherit them.
const AGENT_VARIABLE_PREFIXES: [&str; 3] = ["REDOUBT_", "NOTIFY_SOCKET", "WATCHDOG_"];

/// Starts a launcher, writes its pid file and lets it execute `command`. Runs in the agent, and blocks.
pub(super) fn spawn(
    directory: &Directory,
    name: &str,
    role: Role,
    command: &[String],
) -> io::Result<Option<Process>> {
    let (dir, log) = (directory.workload(name), directory.log(name, role));
    let (mut launcher, mut pipe_writer) = start_launcher(LAUNCH, command, &dir, &log)?;
    let recorded = pid_file::record(launcher.id(), &directory.pid_file(name, role));
    if matches!(recorded, Ok(Some(_))) {
        // The write fails only if the launcher has died. The returned `Process` then reports that it has ended.
        let _ = pipe_writer.write_all(b"\n");
    } else {
        drop(pipe_writer);
        launcher.wait()?;
    }
    recorded
}

/// Starts a program for a check of settings. It gets no pid file, and the kernel kills it when the calling thread ends. Blocks.
pub(crate) fn spawn_trial(command: &[String], dir: &Path, log: &Path) -> io::Result<Child> {
    let (launcher, mut pipe_writer) = start_launcher(LAUNCH_TRIAL, command, dir, log)?;
    // The write fails only if the launcher has died. The caller then sees its exit status.
    let _ = pipe_writer.write_all(b"\n");
    Ok(launcher)
}

/// Starts a launcher in `dir`. The launcher waits for a byte on the returned pipe.
fn start_launcher(mode: &str, command: &[String], dir: &Path, log: &Path) -> io::Result<(Child, PipeWriter)> {
    let file = OpenOptions::new().create(true).append(true).open(log);
    let log = file.map_err(failed("open", log))?;
    let inherited = std::env::vars_os().filter(|(variable, _)| {
        let variable = variable.to_string_lossy();
        let is_prefix = |prefix| variable.starts_with(prefix);
        !AGENT_VARIABLE_PREFIXES.into_iter().any(is_prefix)
    });
    let (pipe_reader, pipe_writer) = io::pipe()?;
    // This path works even after an upgrade has replaced the agent's file.
    let launcher = Command::new("/proc/self/exe")
        .arg0("redoubt-agent")
        .arg(mode)
        .args(command)
        .env_clear()
        .envs(inherited)
        .current_dir(dir)
        .stdin(pipe_reader)
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    Ok((launcher, pipe_writer))
}

/// If this process is a launcher, executes the program, and returns only if that fails. In any other process, returns `None`.
pub(crate) fn run_if_launcher() -> Option<ExitCode> {
    let mut args = std::env::args_os().skip(1);
    let mode = args
        .next()
        .filter(|first| first == LAUNCH || first == LAUNCH_TRIAL)?;
    let program = args.next()?;
    let Err(error) = launch(Command::new(&program).args(args), mode == LAUNCH_TRIAL);
    eprintln!("can't run {}: {error}", program.display());
    Some(ExitCode::from(127))
}

fn launch(command: &mut Command, ends_with_agent: bool) -> io::Result<Infallible> {
    if ends_with_agent {
        set_parent_process_death_signal(Some(Signal::KILL))?;
    }
    // In a session of its own, the process gets no signal from the agent's terminal or process group.
    rustix::process::setsid()?;
    // The agent needs its capabilities for virtual IPs. A server must not have them.
    rustix::thread::clear_ambient_capability_set()?;
    io::stdin().read_exact(&mut [0]).map_err(|_| {
        io::Error::other(
            "the program was not started: the agent ended or failed before it wrote the pid file",
        )
    })?;
    Err(command.stdin(Stdio::null()).exec())
}

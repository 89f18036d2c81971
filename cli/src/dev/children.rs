//! Runs the components as child processes.
//!
//! Only [`Children::next_exit`] reaps a child, and it also removes the child from the table of running children. A pid in that table
//! therefore still belongs to the child, and a signal can't reach another process.
//!
//! Each child leads its own process group. So Ctrl-C in the terminal reaches only the supervisor, and the supervisor can kill a server
//! together with the server's forks.

use super::layout::ComponentSpec;
use super::paths::Paths;
use super::proc;
use super::programs::CommandLine;
use redoubt_env::Env;
use redoubt_security::ClusterTls;
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::future::{Future, poll_fn};
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::task::Poll;
use tokio::process::{Child, Command};

/// Child processes by component.
#[derive(Default)]
pub(crate) struct Children {
    running: BTreeMap<usize, Child>,
}

impl Children {
    /// Starts a component and returns its pid. The component's output goes to its log. The identity of the process is written to
    /// `DIR/NAME/pid`.
    pub(crate) fn spawn(
        &mut self,
        env: &Env,
        paths: &Paths,
        index: usize,
        component: &ComponentSpec,
        command_line: &CommandLine,
    ) -> io::Result<u32> {
        let files = env.files().as_ref();
        let folder = paths.component(&component.name);
        files.create_dir(&folder)?;
        let log = open_log(&paths.log(component), env, command_line)?;
        let mut command = Command::new(&command_line.program);
        for variable in ClusterTls::VARIABLES {
            // If these variables are set, they name the certificates of another cluster.
            command.env_remove(variable);
        }
        let child = command
            .args(&command_line.args)
            .current_dir(&folder)
            // The output goes to a file, so it must have no color codes.
            .env("NO_COLOR", "1")
            // The shell's settings may describe another cluster, so the child must not inherit them.
            .env_remove(redoubt_config::FILE_VARIABLE)
            .env_remove("REDOUBT_CLUSTER")
            .env_remove("REDOUBT_JOURNAL")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", command_line.program.display())))?;
        let pid = child.id().unwrap_or_default();
        self.running.insert(index, child);
        let program = command_line.program.file_name().unwrap_or_default();
        // If the supervisor is killed before this line, the child has no pid file. A later run then finds the child by its working
        // directory.
        if let Some(process) = proc::open(pid) {
            let identity = proc::identify(&process, &program.to_string_lossy());
            let record = serde_json::to_vec(&identity).unwrap_or_default();
            redoubt_env::files::write_private(files, &paths.pid(&component.name), &record)?;
        }
        Ok(pid)
    }

    /// Waits until a child exits, and removes it from the table. Never returns while the table is empty. Cancel-safe.
    pub(crate) async fn next_exit(&mut self) -> (usize, String) {
        let (index, status) = poll_fn(|cx| {
            for (index, child) in &mut self.running {
                if let Poll::Ready(status) = pin!(child.wait()).poll(cx) {
                    return Poll::Ready((*index, status));
                }
            }
            Poll::Pending
        })
        .await;
        self.running.remove(&index);
        let why = status.map_or_else(|e| format!("can't read its exit status: {e}"), describe_exit);
        (index, why)
    }

    /// Whether the child has been killed but not yet reaped. It does not matter which process killed the child.
    pub(crate) fn is_dying(&self, env: &Env, index: usize) -> bool {
        let pid = self.running.get(&index).and_then(Child::id);
        pid.is_some_and(|pid| proc::is_dying(env.files().as_ref(), pid))
    }

    /// Asks a child to exit. Does nothing if it has exited.
    pub(crate) fn terminate(&self, index: usize) {
        if let Some(pid) = self.running.get(&index).and_then(Child::id) {
            proc::terminate(pid);
        }
    }

    /// Kills a child and its forks. Does nothing if it has exited.
    pub(crate) fn kill(&self, index: usize) {
        if let Some(pid) = self.running.get(&index).and_then(Child::id) {
            proc::kill_with_forks(pid);
        }
    }
}

/// Opens the log for appending, and writes a line with the time and the command.
fn open_log(path: &Path, env: &Env, command_line: &CommandLine) -> io::Result<std::fs::File> {
    let mut log = OpenOptions::new().create(true).append(true).open(path)?;
    let args: Vec<_> = command_line.args.iter().map(|a| a.to_string_lossy()).collect();
    let now = crate::timestamp::format(env.wall());
    let (program, args) = (command_line.program.display(), args.join(" "));
    writeln!(log, "--- {now} redoubt dev up starts {program} {args}")?;
    Ok(log)
}

fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("it ended with exit code {code}"),
        (None, Some(signal)) => format!("it was ended by signal {signal}{}", signal_name(signal)),
        (None, None) => "it ended".to_owned(),
    }
}

fn signal_name(signal: i32) -> &'static str {
    match signal {
        4 => " (SIGILL)",
        6 => " (SIGABRT)",
        9 => " (SIGKILL)",
        11 => " (SIGSEGV)",
        15 => " (SIGTERM)",
        _ => "",
    }
}

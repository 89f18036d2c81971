//! Starts agents and other programs on hosts, and finds the processes that agents have started.

use super::{Host, Lab, WAIT_TIMEOUT, wait_for};
use redoubt_tests::{binary, eventually, send_signal};
use rustix::process::{Pid, Signal, test_kill_process};
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

/// A script that runs the agent and then `release-addresses`, like `ExecStopPost` in the agent's unit. It writes the agent's pid to `$0`.
const SUPERVISOR: &str = r#""$@" & echo $! >"$0"; wait; exec "$@" release-addresses"#;

/// A process in the lab. Dropping the handle leaves it running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) pid: Pid,
    supervisor: Option<Pid>,
    log: PathBuf,
}

impl Lab {
    /// Starts a command, and appends its output to `NAME.log`.
    pub(crate) fn spawn(&self, name: &str, command: &mut Command) -> Process {
        let log = self.dir.join(format!("{name}.log"));
        let file = fs::File::options().create(true).append(true).open(&log).unwrap();
        let mut child = command
            // Small files make a journal node cheap to start.
            .env("REDOUBT_NODE_EDITLOG_BYTES", "4MiB")
            .env("REDOUBT_NODE_RESERVE_BYTES", "4MiB")
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        let pid = Pid::from_child(&child);
        std::thread::spawn(move || child.wait());
        Process {
            pid,
            supervisor: None,
            log,
        }
    }

    /// Starts the agent of `host` with further flags, and waits until it listens.
    pub(crate) async fn start_agent(&self, host: Host, flags: &[&str]) -> Process {
        self.launch_agent(host, host.command(binary("redoubt-agent")), flags)
            .await
    }

    /// Starts the agent under a supervisor. When the agent has exited, the supervisor runs `release-addresses` and then exits too.
    pub(crate) async fn start_supervised_agent(&self, host: Host, flags: &[&str]) -> Process {
        let pid_file = self.write(&format!("agent-{host}.pid"), "");
        let mut command = host.command("sh");
        command
            .args(["-c", SUPERVISOR])
            .arg(&pid_file)
            .arg(binary("redoubt-agent"));
        let supervisor = self.launch_agent(host, command, flags).await;
        let find = || async { Process::find(pid_file.clone()).ok_or("no process") };
        Process {
            supervisor: Some(supervisor.pid),
            ..eventually("the agent's start", WAIT_TIMEOUT, find).await
        }
    }

    async fn launch_agent(&self, host: Host, mut command: Command, flags: &[&str]) -> Process {
        let address = host.agent_address();
        command.args(["--name", host.name, "--listen", &address, "--allow-plaintext"]);
        command.arg("--dir").arg(self.agent_dir(host)).args(flags);
        let agent = self.spawn(&format!("agent-{host}"), &mut command);
        eventually("the agent's start", WAIT_TIMEOUT, || {
            assert!(agent.is_running(), "the agent of {host} has ended");
            host.tcp(&address)
        })
        .await;
        agent
    }

    pub(crate) fn agent_dir(&self, host: Host) -> PathBuf {
        self.dir.join(host.name)
    }

    pub(crate) fn workload_dir(&self, host: Host, workload: &str) -> PathBuf {
        self.agent_dir(host).join("workloads").join(workload)
    }

    /// Returns one process of a workload, if that process is running. `process` is `proxy`, `server`, `replay`, `node` or `etcd`.
    pub(crate) fn process(&self, host: Host, workload: &str, process: &str) -> Option<Process> {
        Process::find(self.workload_dir(host, workload).join(format!("{process}.pid")))
    }
}

impl Process {
    fn find(pid_file: PathBuf) -> Option<Process> {
        let text = fs::read_to_string(&pid_file).ok()?;
        let process = Process {
            pid: Pid::from_raw(text.split_whitespace().next()?.parse().ok()?)?,
            supervisor: None,
            log: pid_file.with_extension("log"),
        };
        process.is_running().then_some(process)
    }

    /// Whether the process runs. A frozen process counts as running, and a zombie does not.
    pub(crate) fn is_running(&self) -> bool {
        self.status()
            .is_ok_and(|status| !(status.contains("State:\tZ") && status.contains("Threads:\t1\n")))
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.status().is_ok_and(|status| status.contains("State:\tT"))
    }

    fn status(&self) -> std::io::Result<String> {
        fs::read_to_string(format!("/proc/{}/status", self.pid.as_raw_nonzero()))
    }

    /// Sends a signal, unless the process has ended.
    pub(crate) fn signal(&self, signal: Signal) {
        let _ = send_signal(self.pid.as_raw_pid() as u32, signal);
    }

    pub(crate) fn freeze(&self) {
        self.signal(Signal::STOP);
    }

    pub(crate) fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends SIGKILL, and waits until the process has exited.
    pub(crate) async fn kill(&self) {
        self.signal(Signal::KILL);
        self.wait_for_exit().await;
    }

    /// Sends SIGTERM, and waits until the process has exited.
    pub(crate) async fn stop(&self) {
        self.signal(Signal::TERM);
        self.wait_for_exit().await;
    }

    /// Waits until the process and its supervisor have ended.
    pub(crate) async fn wait_for_exit(&self) {
        eventually("the end of a process", WAIT_TIMEOUT, || async {
            let is_supervised = self.supervisor.is_some_and(|pid| test_kill_process(pid).is_ok());
            match self.is_running() || is_supervised {
                true => Err(format!("{self:?} runs")),
                false => Ok(()),
            }
        })
        .await;
    }

    /// Returns the log, which includes the output of earlier processes with the same name.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    pub(crate) async fn wait_for_log(&self, text: &str) {
        wait_for(text, || self.log().contains(text)).await;
    }
}

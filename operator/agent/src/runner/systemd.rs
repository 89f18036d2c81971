//! Runs each process as a systemd unit: under the system's manager if the agent is root, and under its user's manager otherwise.
//!
//! The units live in the manager's runtime directory and never restart by themselves. The agent alone decides when a process starts.

use super::pid_file;
use crate::directory::{Directory, failed, read_text, write_text};
use crate::render::Role;
use redoubt_env::Process;
use redoubt_env::files::if_found;
use redoubt_executor::{Command, Executor, Weight};
use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

pub(crate) struct Systemd {
    executor: Executor,
    agent: String,
    /// The flag of systemctl that chooses the manager.
    manager: &'static str,
    units_dir: PathBuf,
    stop_timeout: Duration,
}

impl Systemd {
    pub(crate) fn new(executor: &Executor, agent: &str, stop_timeout: Duration) -> io::Result<Systemd> {
        let (manager, units_dir) = if rustix::process::geteuid().is_root() {
            ("--system", PathBuf::from("/run/systemd/system"))
        } else {
            let runtime_dir = std::env::var_os("XDG_RUNTIME_DIR").ok_or_else(|| {
                io::Error::other("--runner systemd needs root, or XDG_RUNTIME_DIR to find the user's systemd")
            })?;
            ("--user", Path::new(&runtime_dir).join("systemd/user"))
        };
        let socket = units_dir.with_file_name("private");
        fs::metadata(&socket).map_err(failed("find a running systemd at", &socket))?;
        Ok(Systemd {
            executor: executor.clone(),
            agent: agent.to_owned(),
            manager,
            units_dir,
            stop_timeout,
        })
    }

    pub(super) async fn start(
        &self,
        directory: &Directory,
        name: &str,
        role: Role,
        command: &[String],
    ) -> io::Result<Option<Process>> {
        let unit = self.unit_name(name, role);
        let text = self.unit_file(directory, name, role, command);
        let (dir, path) = (self.units_dir.clone(), self.units_dir.join(&unit));
        let writing = directory.run(move |directory| {
            if if_found(read_text(&path))?.as_ref() != Some(&text) {
                let files = directory.files();
                files.create_dir(&dir).map_err(failed("create", &dir))?;
                write_text(&path, &text)?;
            }
            // systemd warns about a unit file that is not world-readable.
            fs::set_permissions(&path, Permissions::from_mode(0o644))
        });
        writing.await?;
        if self.property(name, &unit, "NeedDaemonReload").await? == "yes" {
            self.systemctl(name, &["daemon-reload"]).await?;
        }
        // The unit may still run an old process that has no pid file. The agent has no record of that process, so the agent can't know
        // whether the process runs the current `command`. `systemctl start` would keep the old process, so use `systemctl restart`.
        self.systemctl(name, &["restart", &unit]).await?;
        let pid = self.property(name, &unit, "MainPID").await?;
        let pid = pid.parse().map_err(io::Error::other)?;
        let path = directory.pid_file(name, role);
        let recording = directory.run(move |_| {
            // The unit runs even if the pid file can't be written, so such an error is only logged.
            pid_file::record(pid, &path).or_else(|error| {
                tracing::warn!(%error, unit, "can't write the pid file, so this process will be restarted when the agent restarts");
                Process::open(pid)
            })
        });
        recording.await
    }

    pub(super) async fn stop(&self, name: &str, role: Role) -> io::Result<()> {
        self.systemctl_if_loaded("stop", name, role).await
    }

    /// Returns the exit status of a unit's process, or `None` if systemd does not know it. systemd forgets a unit that ended successfully.
    pub(super) async fn exit_status(&self, name: &str, role: Role) -> Option<ExitStatus> {
        let unit = self.unit_name(name, role);
        let cause = self.property(name, &unit, "ExecMainCode").await.ok()?;
        let number = self.property(name, &unit, "ExecMainStatus").await.ok()?;
        let number: i32 = number.parse().ok()?;
        // These are CLD_EXITED, CLD_KILLED and CLD_DUMPED of waitid(2).
        match cause.as_str() {
            "1" => Some(ExitStatus::from_raw(number << 8)),
            "2" | "3" => Some(ExitStatus::from_raw(number)),
            _ => None,
        }
    }

    pub(super) async fn remove(&self, directory: &Directory, name: &str, roles: &[Role]) -> io::Result<()> {
        for &role in roles {
            self.systemctl_if_loaded("reset-failed", name, role).await?;
            let path = self.units_dir.join(self.unit_name(name, role));
            let remove =
                move |directory: &Directory| directory.files().remove(&path).map_err(failed("remove", &path));
            if_found(directory.run(remove).await)?;
        }
        self.systemctl(name, &["daemon-reload"]).await.map(drop)
    }

    /// Returns the unit's name. It must not begin with `redoubt-`, because Redoubt's package installs a drop-in file for units with that
    /// prefix. The drop-in sets their user and makes systemd restart them.
    fn unit_name(&self, name: &str, role: Role) -> String {
        format!("redoubt.{}.{name}-{role}.service", self.agent)
    }

    fn unit_file(&self, directory: &Directory, name: &str, role: Role, command: &[String]) -> String {
        // When the host shuts down, systemd stops the units in reverse start order: first the proxy, then the server, then the replay.
        let after = match role {
            Role::Proxy => format!(" {}", self.unit_name(name, Role::Server)),
            Role::Server => format!(" {}", self.unit_name(name, Role::Replay)),
            Role::Replay | Role::Node | Role::Etcd => String::new(),
        };
        // env(1) finds the program on the agent's PATH. If it can't run the program, its error message goes to the log.
        let path_variable = std::env::var("PATH").ok().map(|path| format!("PATH={path}"));
        let words = Vec::from_iter(path_variable.iter().chain(command).map(|word| quote(word)));
        let escape = |path: PathBuf| path.to_string_lossy().replace('%', "%%");
        // With systemd's default OOMPolicy, the whole unit would stop when the kernel kills a server's forked child or a scratch server.
        format!(
            "# redoubt-agent writes this file. Put changes in a drop-in.\n\
             [Unit]\n\
             Description=Redoubt workload {name}: {role}\n\
             After=network.target{after}\n\
             StartLimitIntervalSec=0\n\
             \n\
             [Service]\n\
             ExecStart=/usr/bin/env {command}\n\
             WorkingDirectory={dir}\n\
             StandardOutput=append:{log}\n\
             StandardError=inherit\n\
             KillMode=mixed\n\
             OOMPolicy=continue\n\
             TimeoutStopSec={timeout}ms\n\
             LimitNOFILE=65536\n\
             UMask=0027\n\
             NoNewPrivileges=yes\n",
            command = words.join(" "),
            dir = escape(directory.workload(name)),
            log = escape(directory.log(name, role)),
            // For systemd, 0 means no limit.
            timeout = self.stop_timeout.as_millis().max(1),
        )
    }

    /// Runs `systemctl VERB` on the unit if the unit is loaded. The unit is given as a pattern, because a pattern matches only loaded
    /// units, and systemctl succeeds if no unit matches.
    async fn systemctl_if_loaded(&self, verb: &str, name: &str, role: Role) -> io::Result<()> {
        let pattern = format!("{}*", self.unit_name(name, role));
        self.systemctl(name, &[verb, &pattern]).await.map(drop)
    }

    async fn property(&self, name: &str, unit: &str, property: &str) -> io::Result<String> {
        let args = ["show", "--value", "--property", property, unit];
        Ok(self.systemctl(name, &args).await?.trim().to_owned())
    }

    /// Runs systemctl and returns its output. The executor limits the concurrent commands for each target. Each workload is a separate
    /// target, so a hanging unit does not use up the limit of another workload.
    async fn systemctl(&self, name: &str, args: &[&str]) -> io::Result<String> {
        let command = Command::new(Weight::High, name, format!("run systemctl {}", args.join(" ")))
            .lasting(self.stop_timeout);
        let options = [self.manager, "--no-ask-password"];
        let args = Vec::from_iter(options.iter().chain(args).map(OsString::from));
        let running = self.executor.run_program(command, Path::new("systemctl"), &args);
        running.await.map_err(io::Error::other)
    }
}

/// Quotes a word of `ExecStart`, in which systemd expands escapes, specifiers and variables.
fn quote(word: &str) -> String {
    let escaped = word.as_bytes().escape_ascii().to_string();
    format!("\"{}\"", escaped.replace('%', "%%").replace('$', "$$"))
}

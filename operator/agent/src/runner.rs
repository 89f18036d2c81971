//! Starts and stops single processes, directly or as systemd units. The supervisor decides when to start or stop them.
//!
//! A pid file is written in both cases. So an agent that uses systemd can adopt a process that was started directly, and vice versa.

pub(crate) mod launcher;
pub(crate) mod pid_file;
mod systemd;

pub(crate) use systemd::Systemd;

use crate::directory::{Directory, write_text};
use crate::render::{Invocation, Rendering, Role, SERVER_CONFIG, server_config};
use crate::{logs, secrets};
use redoubt_env::{Env, Process};
use rustix::process::Signal;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

pub(crate) struct Runner {
    pub(crate) env: Env,
    pub(crate) directory: Directory,
    pub(crate) systemd: Option<Systemd>,
    pub(crate) stop_timeout: Duration,
    /// Whether the agent has `--allow-plaintext`, and so passes it to its journal nodes and proxies.
    pub(crate) allows_plaintext: bool,
}

impl Runner {
    /// Starts a process. Returns `None` if the new process has already ended.
    pub(crate) async fn start(
        &self,
        name: &str,
        role: Role,
        rendering: &Rendering,
    ) -> io::Result<Option<Process>> {
        // An old process may still run if somebody has deleted its workload's record. Stop it first.
        let path = self.directory.pid_file(name, role);
        if let Some(leftover) = self.directory.run(move |_| pid_file::adopt(&path)).await? {
            self.stop(name, role, Some(&leftover)).await?;
        }
        let Invocation { mut command, config } = rendering.processes[&role].clone();
        // The flag is no part of the rendering, because a running process needs no restart for it.
        if matches!(role, Role::Node | Role::Proxy) && self.allows_plaintext {
            command.push("--allow-plaintext".to_owned());
        }
        // Only the user's consent deploys an instance without a secret.
        if matches!(role, Role::Proxy | Role::Replay) && rendering.secret.is_none() {
            command.push("--allow-no-login".to_owned());
        }
        if let Some(file) = &rendering.secret {
            let copy = secrets::copy_of(&self.directory, name, file);
            for word in &mut command {
                if let Some(program) = word.strip_suffix(&format!("-password-file={file}")) {
                    *word = format!("{program}-password-file={}", copy.display());
                }
            }
        }
        let (workload, rendering) = (name.to_owned(), rendering.clone());
        let preparing = self.directory.run(move |directory| {
            directory.create_data(&workload)?;
            if role.is_member() {
                return Ok(());
            }
            let passwords = secrets::keep(directory, &workload, &rendering)?;
            if role != Role::Server {
                return Ok(());
            }
            // Write the file again at each start, because CONFIG REWRITE on a master removes `replicaof` from the file.
            let path = directory.workload(&workload).join(SERVER_CONFIG);
            write_text(&path, &server_config(&config, &passwords))
        });
        preparing.await?;
        if let Some(systemd) = &self.systemd {
            return systemd.start(&self.directory, name, role, &command).await;
        }
        let name = name.to_owned();
        self.directory
            .run(move |directory| launcher::spawn(directory, &name, role, &command))
            .await
    }

    /// Stops a process, by force if need be, and returns once it has ended.
    pub(crate) async fn stop(&self, name: &str, role: Role, process: Option<&Process>) -> io::Result<()> {
        // A unit may run even if `process` is `None`: the previous agent may have died before it wrote the pid file.
        if let Some(systemd) = &self.systemd {
            systemd.stop(name, role).await?;
        }
        let Some(process) = process else { return Ok(()) };
        process.signal(Signal::TERM)?;
        process.signal(Signal::CONT)?;
        let ended = self.env.timeout(self.stop_timeout, process.wait_for_end()).await;
        if ended.is_err() {
            tracing::warn!("{role} did not end within {:?} and is killed", self.stop_timeout);
            process.signal(Signal::KILL)?;
            process.wait_for_end().await;
        }
        process.reap();
        Ok(())
    }

    /// Cleans up after a process that ended unexpectedly, and returns a message that explains why it ended.
    pub(crate) async fn explain_end(&self, name: &str, role: Role, process: Option<Process>) -> String {
        let mut status = process.and_then(|process| process.reap());
        if let Some(systemd) = &self.systemd {
            status = systemd.exit_status(name, role).await;
        }
        let cause = match status.map(|status| (status.code(), status.signal())) {
            Some((Some(code), _)) => format!("exited with code {code}"),
            Some((_, Some(signal))) => format!("was killed by signal {signal}"),
            _ => "has ended".to_owned(),
        };
        let log = self.directory.log(name, role);
        let read = move |directory: &Directory| logs::last_line(directory.files(), &log);
        match self.directory.run(read).await {
            Ok(Some(line)) => format!("{role} {cause} (last log line: {line})"),
            Ok(None) | Err(_) => format!("{role} {cause}"),
        }
    }

    /// Removes the systemd units of stopped processes. Their unit files are outside the agent's directory.
    pub(crate) async fn remove(&self, name: &str, roles: &[Role]) -> io::Result<()> {
        match &self.systemd {
            Some(systemd) => systemd.remove(&self.directory, name, roles).await,
            None => Ok(()),
        }
    }
}

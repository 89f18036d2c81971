//! Tries a description with the host's real programs, in a directory of its own.
//!
//! Redoubt's programs have `--check-config`. A server has no such mode, and it finds some mistakes only after it has loaded its modules. So
//! the agent starts an empty server without a TCP port, and kills that server once it is ready.

mod server;

use crate::directory::{Directory, read_text, write_text};
use crate::logs;
use crate::render::{Host, Rendering, Role, SERVER_CONFIG, render, server_config};
use crate::runner::launcher::spawn_trial;
use redoubt_env::files::read_password;
use redoubt_types::BootTime;
use redoubt_workload::{Options, ParsedWorkload, SettingsCheck};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// How long all programs of one description may take.
pub(crate) const TRIAL_MAX: Duration = Duration::from_secs(10);
const POLL_PAUSE: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct Trials {
    /// All trials use the same directory, so only one runs at a time.
    turn: Arc<Mutex<()>>,
}

impl Trials {
    /// Tries a description that has passed [`crate::check::check`]. If the caller is cancelled, the trial still ends and cleans up.
    pub(crate) async fn run(
        &self,
        directory: &Directory,
        host: &Host,
        workload: &ParsedWorkload,
    ) -> io::Result<SettingsCheck> {
        let Some(server) = workload.server() else {
            return Ok(SettingsCheck::Skipped(
                "the agent checks only the settings of instances, not of journal nodes or etcd members"
                    .to_owned(),
            ));
        };
        let (config, rendering) = (server.directives(), render(host, workload));
        let (options, secrets_dir) = (workload.options().clone(), PathBuf::from(&host.secrets_dir));
        let data = directory.workload(&workload.name).join("data");
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let trying = directory.run(move |directory| {
            let _turn = turn;
            let trial = Trial {
                deadline: directory.env.now().plus(TRIAL_MAX),
                dir: directory.create_trial()?,
                directory,
                options,
            };
            // The server's trial names a file that can't be read.
            let read = |path: &str| read_text(&data.join(path)).ok();
            let open = || {
                rendering
                    .secret
                    .as_ref()
                    .and_then(|_| server::open_acl_file(&config, read))
            };
            let result = match trial.missing_file(&rendering, &secrets_dir).or_else(open) {
                Some(why) => Ok(SettingsCheck::Refused(why)),
                None => trial.try_all(&rendering, &config, &data),
            };
            directory.files().remove_dir(&trial.dir).and(result)
        });
        trying.await
    }
}

/// One check of a description. Its methods block.
struct Trial<'a> {
    directory: &'a Directory,
    dir: PathBuf,
    deadline: BootTime,
    options: Options,
}

/// A child that is killed when it is dropped.
struct TrialProcess(Child);

impl Drop for TrialProcess {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

enum Outcome {
    Ready,
    Exited(ExitStatus),
    TimedOut,
}

impl Trial<'_> {
    /// Returns why the host lacks a secret or a program that the description names.
    fn missing_file(&self, rendering: &Rendering, secrets_dir: &Path) -> Option<String> {
        let options = &self.options;
        for file in rendering.secrets() {
            if let Err(error) = read_password(self.directory.files(), Path::new(file)) {
                return Some(format!("secret: can't read {file}: {error}"));
            }
        }
        if let Some(name) = &options.tls_secret {
            let authority = options.tls_client_certificates.then_some("ca.pem");
            for file in ["cert.pem", "key.pem"].into_iter().chain(authority) {
                let path = secrets_dir.join(name).join(file);
                if let Err(error) = read_text(&path) {
                    return Some(format!("tls-secret: can't read {}: {error}", path.display()));
                }
            }
        }
        let (version, program) = (options.version?, &rendering.processes[&Role::Server].command[0]);
        (!Path::new(program).is_file()).then(|| format!("version: {version} is not installed at {program}"))
    }

    fn try_all(&self, rendering: &Rendering, config: &[String], data: &Path) -> io::Result<SettingsCheck> {
        // The server is last, so that a slow server hides no mistake in the flags.
        let mut processes = Vec::from_iter(&rendering.processes);
        processes.sort_by_key(|(role, _)| **role == Role::Server);
        for (&role, invocation) in processes {
            let command = self.prepare(role, &invocation.command, config, data)?;
            let log = self.dir.join(format!("{role}.log"));
            let status = match self.run(&command, &log)? {
                Outcome::Ready => match self.options.version {
                    Some(version) if !server::has_version(&read_text(&log)?, version) => {
                        return Ok(SettingsCheck::Refused(format!(
                            "version: the program {} is not {version}, the declared version",
                            command[0]
                        )));
                    }
                    _ => continue,
                },
                Outcome::Exited(status) if status.success() && role != Role::Server => continue,
                Outcome::Exited(status) => status,
                Outcome::TimedOut => {
                    let why = format!("the check of the {role} gave no result within {TRIAL_MAX:?}");
                    return Ok(SettingsCheck::Skipped(why));
                }
            };
            let output = read_text(&log)?;
            let named = (role == Role::Server).then(|| server::explain(config, &output));
            let why = match named.flatten() {
                Some(why) => why,
                None => {
                    let line = logs::last_line(self.directory.files(), &log)?;
                    format!("{role}: {}", line.unwrap_or_else(|| status.to_string()))
                }
            };
            return Ok(SettingsCheck::Refused(why));
        }
        Ok(SettingsCheck::Passed)
    }

    /// Writes a program's configuration file, and returns the command line for its trial.
    fn prepare(
        &self,
        role: Role,
        command: &[String],
        config: &[String],
        data: &Path,
    ) -> io::Result<Vec<String>> {
        if role == Role::Server {
            let (path, lines) = (self.dir.join(SERVER_CONFIG), server::isolate(config, data));
            write_text(&path, &server_config(&lines, &[]))?;
            return Ok(vec![command[0].clone(), path.display().to_string()]);
        }
        // `--check-config` needs a file, although all settings are flags.
        let flags = ["--check-config", "--config=/dev/null"].map(str::to_owned);
        Ok([command, &flags].concat())
    }

    fn run(&self, command: &[String], log: &Path) -> io::Result<Outcome> {
        let mut process = TrialProcess(spawn_trial(command, &self.dir, log)?);
        while self.directory.env.now() < self.deadline {
            if let Some(status) = process.0.try_wait()? {
                return Ok(Outcome::Exited(status));
            }
            if server::is_ready(&read_text(log)?) {
                return Ok(Outcome::Ready);
            }
            self.directory.env.block(POLL_PAUSE);
        }
        Ok(Outcome::TimedOut)
    }
}

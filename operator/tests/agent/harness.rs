//! Provides an agent, its client, and workload descriptions to send to it.

use crate::lab::WAIT_TIMEOUT;
pub(super) use crate::lab::{assert_refused, wait_for};
use redoubt_agent::{AgentSite, Agents};
use redoubt_env::Env;
use redoubt_executor::{Executor, ExecutorFlags, Failure, Weight};
use redoubt_security::{ClusterTls, Reloads};
use redoubt_tests::{Program, eventually, send_signal};
use redoubt_workload::{Action, Container, Site, Status, Token};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The host `aN`, whose agent listens at 127.0.1.N:7500.
pub(super) struct Host {
    pub(super) dir: PathBuf,
    pub(super) site: AgentSite,
    name: String,
    address: String,
    tasks: AtomicU64,
}

impl Host {
    pub(super) fn new(scratch: &Path, number: u8) -> Host {
        Host::with_tls(scratch, number, &ClusterTls::default())
    }

    /// Returns a host whose client connects with the certificate `tls`.
    pub(super) fn with_tls(scratch: &Path, number: u8, tls: &ClusterTls) -> Host {
        let (name, address) = (format!("a{number}"), format!("127.0.1.{number}:7500"));
        Host {
            dir: scratch.join(&name),
            site: site(&name, &address, tls),
            name,
            address,
            tasks: AtomicU64::new(1),
        }
    }

    pub(super) fn spawn(&self, variables: &[(&'static str, String)], flags: &[&str]) -> Program {
        let dir = self.dir.to_str().unwrap();
        let base_flags = ["--name", &self.name, "--listen", &self.address, "--dir", dir];
        let (flags, log) = ([&base_flags, flags].concat(), self.dir.with_extension("log"));
        Program::start_with_env(variables, "redoubt-agent", &flags, &log)
    }

    /// Starts an agent that obeys a client without TLS.
    pub(super) async fn start(&self, flags: &[&str]) -> Program {
        let agent = self.spawn(&[], &[&["--allow-plaintext"], flags].concat());
        self.wait_for_agent().await;
        agent
    }

    pub(super) async fn wait_for_agent(&self) {
        eventually("the agent's answer", WAIT_TIMEOUT, || self.site.observe()).await;
    }

    /// Performs an action with the next token.
    pub(super) async fn try_perform(&self, action: &Action) -> Result<(), Failure> {
        let task = self.tasks.fetch_add(1, Ordering::Relaxed);
        self.site
            .perform(Token { epoch: 1, task }, Weight::Normal, action)
            .await
    }

    pub(super) async fn perform(&self, action: Action) {
        self.try_perform(&action).await.unwrap();
    }

    /// Returns the workload's container from the first poll that succeeds. On an overloaded machine a single poll can time out.
    pub(super) async fn container(&self, name: &str) -> Option<Container> {
        let workloads = eventually("the agent's answer", WAIT_TIMEOUT, || self.site.observe()).await;
        let mut found = workloads.into_iter().find(|found| found.workload.name == name)?;
        found.containers.pop()
    }

    pub(super) async fn status(&self, name: &str) -> Status {
        self.container(name).await.unwrap().status
    }

    pub(super) async fn wait_for_container(
        &self,
        name: &str,
        condition: impl Fn(&Container) -> bool,
    ) -> Container {
        eventually(&format!("the expected state of {name}"), WAIT_TIMEOUT, || async {
            match self.container(name).await {
                Some(container) if condition(&container) => Ok(container),
                other => Err(format!("{other:?}")),
            }
        })
        .await
    }

    pub(super) async fn wait_running(&self, name: &str) -> Container {
        self.wait_for_container(name, |container| container.status == Status::Running)
            .await
    }

    pub(super) async fn wait_ended(&self, name: &str, reason: &str) -> Container {
        let has_ended =
            |container: &Container| matches!(&container.status, Status::Ended(why) if why.contains(reason));
        self.wait_for_container(name, has_ended).await
    }

    pub(super) async fn wait_removed(&self, name: &str) {
        eventually("the removal", WAIT_TIMEOUT, || async {
            self.container(name)
                .await
                .map_or(Ok(()), |left| Err(format!("{left:?}")))
        })
        .await;
        assert!(!self.file(name, "").exists());
    }

    pub(super) fn file(&self, name: &str, file: &str) -> PathBuf {
        self.dir.join("workloads").join(name).join(file)
    }

    pub(super) fn pid(&self, name: &str, process: &str) -> i32 {
        let line = fs::read_to_string(self.file(name, &format!("{process}.pid"))).unwrap();
        line.split(' ').next().unwrap().parse().unwrap()
    }

    pub(super) fn signal(&self, name: &str, process: &str, signal: Signal) {
        send_signal(self.pid(name, process) as u32, signal).unwrap();
    }
}

pub(super) fn site(name: &str, address: &str, tls: &ClusterTls) -> AgentSite {
    let env = Env::real();
    let executor = Executor::new(&env, &ExecutorFlags::default()).unwrap();
    Agents::new(&env, &executor, tls, &Reloads::default())
        .unwrap()
        .site(name, address)
}

pub(super) fn apply(name: &str, kind: &str, fields: Value) -> Action {
    Action::Apply(serde_json::from_value(json!({ "name": name, "containers": 1, kind: fields })).unwrap())
}

/// Returns the action that deploys a server without a journal, on port 6379.
pub(super) fn plain(name: &str, config: &[&str]) -> Action {
    let fields = json!({ "port": 6379, "endpoints": [], "config": config });
    apply(name, "plain", fields)
}

pub(super) fn etcd(name: &str) -> Action {
    apply(name, "etcd", json!({ "settings": {} }))
}

pub(super) fn revive(name: &str) -> Action {
    Action::Revive {
        workload: name.to_owned(),
    }
}

pub(super) fn restart(name: &str, container: &Container) -> Action {
    Action::Restart {
        workload: name.to_owned(),
        container: container.name.clone(),
        incarnation: container.incarnation.clone(),
    }
}

pub(super) fn remove(name: &str) -> Action {
    Action::Remove {
        workload: name.to_owned(),
    }
}

/// Writes a shell script that stands in for etcd, and returns the agent's flag for it.
pub(super) fn fake_etcd(scratch: &Path, script: &str) -> String {
    let path = scratch.join("etcd");
    fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    format!("--etcd={}", path.display())
}

/// Repeats `redis-cli ARGS` against port 6379 of a host until its output contains `expected`.
pub(super) async fn wait_for_redis_output(host: u8, args: &[&str], expected: &str) {
    eventually(&format!("{expected:?} from {args:?}"), WAIT_TIMEOUT, || async {
        let mut cli = tokio::process::Command::new("timeout");
        cli.args(["10", "redis-cli", "-h", &format!("127.0.1.{host}")]);
        let output = cli.args(args).output().await.unwrap();
        let is_expected = String::from_utf8_lossy(&output.stdout).contains(expected);
        is_expected.then_some(()).ok_or(format!("{output:?}"))
    })
    .await;
}

pub(super) async fn wait_for_end(pid: i32) {
    let path = PathBuf::from(format!("/proc/{pid}"));
    wait_for("the end of a process", || !path.exists()).await;
}

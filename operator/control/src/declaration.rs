//! Defines and watches the declaration: the clusters, rules and instances that the user asks for.

mod capacity;
mod instance;
mod parse;
mod shards;
#[cfg(test)]
mod tests;

pub(crate) use instance::{Limit, RestoreSource};
pub(crate) use parse::parse;
pub(crate) use shards::{SHARDS_KEY_IS_FIXED, split_name};

use redoubt_env::files::{Mode, read_small, read_through};
use redoubt_env::{Env, blocking, simulation};
use redoubt_kubernetes::KubernetesConfig;
use redoubt_types::Quota;
use redoubt_workload::{Cell, Kind, Server, Settings, Workload};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::mpsc;

const FILE_BYTES_MAX: usize = 4 << 20;
/// The Redis setting that holds [`Instance::mark`]. This setting has no effect on data, and can't change while the server runs.
pub(crate) const MARK_SETTING: &str = "syslog-ident";
const READ_INTERVAL: Duration = Duration::from_millis(250);

/// A checked declaration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Declaration {
    pub(crate) delays: ActionDelays,
    pub(crate) sites: BTreeMap<String, DeclaredSite>,
    pub(crate) instances: BTreeMap<String, Instance>,
}

/// How long a condition must last before the operator acts on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ActionDelays {
    pub(crate) down_after: Duration,
    pub(crate) hung_after: Duration,
    pub(crate) failback_after: Duration,
    pub(crate) replace_after: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeclaredSite {
    pub(crate) cluster: String,
    pub(crate) access: SiteAccess,
    /// Whether the host's containers must move to other hosts.
    pub(crate) drained: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SiteAccess {
    /// The address of a host's agent.
    Agent(String),
    Kubernetes(Box<KubernetesConfig>),
}

/// An instance. Its containers are already divided among the clusters, according to the instance's rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Instance {
    pub(crate) name: String,
    /// The cluster in which the master should normally run.
    pub(crate) home: String,
    /// The number of containers in each cluster.
    pub(crate) containers: BTreeMap<String, u32>,
    pub(crate) journal: bool,
    /// The server's settings. Their `endpoints` field is empty here, and `Instance::workload` fills it in.
    pub(crate) server: Server,
    pub(crate) proxy: Settings,
    pub(crate) replay: Settings,
    /// Whether the operator leaves the instance alone.
    #[serde(default)]
    pub(crate) pause: bool,
    /// The version from which the user allows an upgrade.
    #[serde(default)]
    pub(crate) upgrade_from: Option<String>,
    /// The data that a new instance begins with.
    #[serde(default)]
    pub(crate) restore: Option<RestoreSource>,
    /// The journal's quotas. The operator leaves an undeclared quota as it is.
    #[serde(default)]
    pub(crate) disk_quota: Option<Limit>,
    #[serde(default)]
    pub(crate) rate_quota: Option<Limit>,
    /// Whether the instance is to be deleted. This flag is never stored, so only the declaration file can ask for a deletion.
    #[serde(skip)]
    pub(crate) delete: bool,
    /// The number of shards. Such an instance has no record and no containers: each [`Instance::shard`] has its own.
    #[serde(skip)]
    pub(crate) shards: Option<u32>,
}

impl Instance {
    /// Returns the workload that one site is asked to run.
    pub(crate) fn workload(&self, containers: u32, endpoints: &[String]) -> Workload {
        let mut server = Server {
            endpoints: endpoints.to_vec(),
            ..self.server.clone()
        };
        if self.restore.is_some() {
            // The journal does not say which modules and databases the restored data needs. A server that lacks one must stop. Otherwise it
            // would skip those keys, and could serve the rest after a restart.
            server
                .config
                .push("propagation-error-behavior panic-on-replicas".to_owned());
        }
        let kind = if self.journal {
            Kind::Cell(Cell {
                server,
                proxy: self.proxy.clone(),
                replay: self.replay.clone(),
            })
        } else {
            // If the operator can't reach a master, it asks the replicas whether they still receive data from the master. An idle master
            // sends only pings, so it must ping its replicas often.
            server.config.push("repl-ping-replica-period 1".to_owned());
            server.config.push(format!("{MARK_SETTING} {}", self.mark()));
            Kind::Plain(server)
        };
        Workload {
            name: self.name.clone(),
            containers,
            kind,
        }
    }

    /// Returns a text that distinguishes this instance's plain servers (servers without a journal) from any other server at their address.
    pub(crate) fn mark(&self) -> String {
        format!("redoubt-{}", self.name)
    }

    pub(crate) fn container_count(&self) -> usize {
        self.containers.values().sum::<u32>() as usize
    }

    /// Returns `quota`, with the declared limits in place of its own.
    pub(crate) fn quota_over(&self, quota: Quota) -> Quota {
        Quota {
            disk_bytes: self.disk_quota.map_or(quota.disk_bytes, Limit::bytes),
            bytes_per_second: self.rate_quota.map_or(quota.bytes_per_second, Limit::bytes),
        }
    }
}

pub(crate) fn read(env: &Env, path: &Path) -> Result<Declaration, String> {
    parse_file(path, &read_bytes(env, path))
}

/// Watches the file, and sends the declaration after each change. It waits until two reads in a row are equal, so that it does not parse a
/// half-written file.
pub(crate) fn watch(env: &Env, path: PathBuf) -> io::Result<mpsc::Receiver<Result<Declaration, String>>> {
    let (sender, changes) = mpsc::channel(1);
    let thread_env = env.clone();
    env.spawn_thread("declaration", move || {
        let (mut sent, mut previous) = (None, None);
        while !sender.is_closed() {
            let current = read_bytes(&thread_env, &path);
            if previous.as_ref() == Some(&current) && sent != previous {
                // If the receiver is gone, the loop ends.
                blocking::send(&sender, parse_file(&path, &current));
                sent = previous;
            }
            previous = Some(current);
            thread_env.block(READ_INTERVAL);
        }
    })?;
    Ok(changes)
}

fn read_bytes(env: &Env, path: &Path) -> Result<Vec<u8>, String> {
    // On a real machine the file may be a pipe, which `Env::files` can't read.
    let bytes = if simulation::is_active() {
        let len = env.files().open(path, Mode::Read).and_then(|file| file.len());
        len.and_then(|len| read_small(env.files().as_ref(), path, FILE_BYTES_MAX.min(len as usize)))
    } else {
        read_through(path, FILE_BYTES_MAX)
    };
    bytes.map_err(|error| error.to_string())
}

fn parse_file(path: &Path, bytes: &Result<Vec<u8>, String>) -> Result<Declaration, String> {
    let parsed = bytes.as_deref().map_err(String::clone).and_then(parse);
    parsed.map_err(|why| format!("{}: {why}", path.display()))
}

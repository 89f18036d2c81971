//! Defines the declaration: the clusters, rules and instances that the user asks for.

mod capacity;
mod counts;
mod exposure;
mod file;
mod instance;
mod parse;
mod read_names;
mod server;
mod shards;
#[cfg(test)]
mod tests;

pub(crate) use counts::Counts;
pub(crate) use file::{read, watch};
pub(crate) use instance::{Limit, RestoreSource};
pub(crate) use parse::parse;
pub(crate) use server::DeclaredServer;
pub(crate) use shards::{SHARDS_KEY_IS_FIXED, split_name};

use redoubt_config::size_shown;
use redoubt_kubernetes::{KubernetesConfig, PodSettings};
use redoubt_types::Quota;
use redoubt_workload::{Cell, Kind, Options, Server, Settings, Workload};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The Redis setting that holds [`Instance::mark`]. This setting has no effect on data, and can't change while the server runs.
pub(crate) const MARK_SETTING: &str = "syslog-ident";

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
    Kubernetes(Box<(KubernetesConfig, PodSettings)>),
}

/// An instance. Its containers are already divided among the clusters, according to the instance's rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Instance {
    pub(crate) name: String,
    /// The cluster in which the master should normally run.
    pub(crate) home: String,
    /// The number of containers in each cluster, without the read replicas.
    pub(crate) containers: BTreeMap<String, u32>,
    /// The number of read replicas in each cluster that has any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) read_replicas: BTreeMap<String, u32>,
    /// The read replicas' port for reads, if it is declared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) read_port: Option<u16>,
    pub(crate) journal: bool,
    pub(crate) server: DeclaredServer,
    pub(crate) proxy: Settings,
    pub(crate) replay: Settings,
    /// Whether the operator leaves the instance alone.
    #[serde(default)]
    pub(crate) pause: bool,
    /// Whether a new instance gets no container until its journal is paired with another region's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) mirror: bool,
    /// Whether the user accepts that every client gets in without a password.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) allow_no_password: bool,
    /// Whether the user accepts that every reader of the operator's journal sees the passwords in `config`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) allow_readable_passwords: bool,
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

impl Declaration {
    pub(crate) fn access(&self, site: &str) -> Option<&SiteAccess> {
        Some(&self.sites.get(site)?.access)
    }
}

impl Instance {
    /// Returns the workload that one site is asked to run.
    pub(crate) fn workload(&self, counts: Counts, endpoints: &[String]) -> Workload {
        let declared = DeclaredServer {
            options: self.site_options(counts),
            ..self.server.clone()
        };
        let mut server = Server {
            endpoints: endpoints.to_vec(),
            ..declared.into()
        };
        if counts.has_only_read_replicas() {
            // The virtual IPs follow the master, which never runs on this site.
            server.addresses.clear();
        }
        if self.restore.is_some() {
            // The journal does not say which modules and databases the restored data needs. A server that lacks one must stop. Otherwise it
            // would skip those keys, and could serve the rest after a restart.
            server.config.push(redoubt_config::cell::STOP_AT_ERROR.to_owned());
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
            containers: counts.containers,
            kind,
        }
    }

    /// Returns the options of one site. A site without read replicas learns nothing about those of other sites.
    pub(crate) fn site_options(&self, counts: Counts) -> Options {
        let mut options = self.server.options.clone();
        if counts.read_replicas > 0 {
            (options.read_replicas, options.read_port) = (Some(counts.read_replicas), self.read_port);
        }
        options
    }

    /// Returns each cluster of the instance's rule, with its numbers.
    pub(crate) fn cluster_counts(&self) -> impl Iterator<Item = (&String, Counts)> {
        self.containers.iter().map(move |(cluster, &containers)| {
            let read_replicas = self.read_replicas.get(cluster).copied().unwrap_or(0);
            let counts = Counts {
                containers,
                read_replicas,
            };
            (cluster, counts)
        })
    }

    /// Returns a text that distinguishes this instance's plain servers (servers without a journal) from any other server at their address.
    pub(crate) fn mark(&self) -> String {
        format!("redoubt-{}", self.name)
    }

    /// Returns the keys that no workload carries, because only the operator acts on them. A custom resource shows them in its status.
    pub(crate) fn operator_keys(&self) -> Value {
        let quota = |limit: Limit| limit.bytes().map_or("none".to_owned(), size_shown);
        let restore = self.restore.clone().map(|mut source| {
            source.archive = source.archive.as_deref().map(redoubt_security::redact);
            without_nulls(json!(source))
        });
        let mut rule = json!({ "master": self.home, "containers": self.containers });
        if !self.read_replicas.is_empty() {
            rule["readReplicas"] = json!(self.read_replicas);
        }
        without_nulls(json!({
            "rule": rule,
            "mirror": self.mirror.then_some(true),
            "allowNoPassword": self.allow_no_password.then_some(true),
            "allowReadablePasswords": self.allow_readable_passwords.then_some(true),
            "pause": self.pause,
            "delete": self.delete,
            "upgradeFrom": self.upgrade_from,
            "restore": restore,
            "diskQuota": self.disk_quota.map(quota),
            "rateQuota": self.rate_quota.map(quota),
        }))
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

/// Removes the keys without a value. The API server does not store them, so a status with such keys would always look changed.
fn without_nulls(mut object: Value) -> Value {
    if let Some(keys) = object.as_object_mut() {
        keys.retain(|_, value| !value.is_null());
    }
    object
}

//! Checks that each instance has enough hosts, and that no address or port is used twice. The checks use maps, so they are fast even for a
//! large declaration.

use super::{Counts, DeclaredSite, Instance, SiteAccess};
use redoubt_kubernetes::KubernetesConfig;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The sites and instances that were checked so far. Each address or port maps to the name of the site or instance that uses it.
#[derive(Default)]
pub(super) struct Capacity {
    clusters: BTreeMap<String, Cluster>,
    agents: BTreeMap<String, String>,
    kubernetes: Vec<(KubernetesConfig, String)>,
    addresses: BTreeMap<IpAddr, String>,
}

#[derive(Default)]
struct Cluster {
    is_kubernetes: bool,
    /// The number of hosts that are not drained.
    hosts: usize,
    /// The instance that uses each port. Ports must be unique in the cluster, because any two of its instances may end up on the same host.
    ports: BTreeMap<u16, String>,
}

impl Capacity {
    pub(super) fn add_site(&mut self, name: &str, site: &DeclaredSite) -> Result<(), String> {
        let cluster = self.clusters.entry(site.cluster.clone()).or_default();
        cluster.hosts += usize::from(!site.drained);
        let other = match &site.access {
            SiteAccess::Agent(address) => self.agents.insert(address.clone(), name.to_owned()),
            SiteAccess::Kubernetes(settings) => {
                let (config, _) = &**settings;
                cluster.is_kubernetes = true;
                let other = self.kubernetes.iter().find(|(known, _)| known == config);
                let other = other.map(|(_, name)| name.clone());
                self.kubernetes.push((config.clone(), name.to_owned()));
                other
            }
        };
        other.map_or(Ok(()), |other| {
            Err(format!("{name} has the same address as {other}"))
        })
    }

    /// Call this after all sites are added.
    pub(super) fn add_instance(&mut self, instance: &Instance) -> Result<(), String> {
        for address in &instance.server.addresses {
            let other = self.addresses.insert(address.ip, instance.name.clone());
            if let Some(other) = other.filter(|other| *other != instance.name) {
                return Err(format!("instance {other} has the address {} too", address.ip));
            }
        }
        for (name, counts) in instance.cluster_counts() {
            let cluster = self.clusters.get_mut(name);
            let cluster = cluster.ok_or_else(|| {
                format!("its placement rule names the cluster {name}, which is not declared")
            })?;
            if !cluster.is_kubernetes {
                cluster.add_to_hosts(name, instance, counts)?;
            } else if !instance.server.addresses.is_empty() {
                return Err(format!(
                    "the setting `addresses` works only on hosts; in the Kubernetes cluster {name}, clients use a Service"
                ));
            }
        }
        Ok(())
    }
}

impl Cluster {
    fn add_to_hosts(&mut self, name: &str, instance: &Instance, counts: Counts) -> Result<(), String> {
        let count = counts.total();
        if self.hosts < count as usize && !instance.delete {
            return Err(format!(
                "it needs {count} hosts in {name}, but that cluster has only {} (drained hosts do not count)",
                self.hosts
            ));
        }
        let shards = instance.shards.unwrap_or(1);
        let listeners = [
            ("proxy", &instance.proxy, "tls-listen"),
            ("replay", &instance.replay, "metrics"),
        ];
        for (program, settings, flag) in listeners {
            if shards > 1 && settings.contains_key(flag) {
                return Err(format!(
                    "its shards may share a host, where they can't all listen on the port of {program}.{flag}: remove that flag"
                ));
            }
        }
        let (first, ports) = (instance.server.port, instance.server.options.cell_ports());
        let in_a_row = if instance.journal {
            ports * shards as u16
        } else {
            1
        };
        for port in (first..first + in_a_row).chain(instance.server.options.sentinel_port) {
            if let Some(other) = self.ports.insert(port, instance.name.clone()) {
                let unit = instance.shards.map_or("a cell", |_| "each shard");
                return Err(format!(
                    "instance {other} uses port {port} too; {unit} takes {ports} ports in a row"
                ));
            }
        }
        if let Some(port) = instance.site_options(counts).stale_reads_port(first) {
            let name = &instance.name;
            if let Some(other) = self.ports.insert(port, format!("{name} (`read-port`)")) {
                return Err(format!(
                    "instance {other} uses port {port} too: give the read replicas another one with `read-port`"
                ));
            }
        }
        Ok(())
    }
}

//! Parses and checks the declaration's file.

use super::capacity::Capacity;
use super::{ActionDelays, Declaration, DeclaredSite, Instance, SiteAccess};
use redoubt_client::parse_address;
use redoubt_kubernetes::KubernetesConfig;
use redoubt_workload::{Address, Cell, Server, Settings, check_name, from_toml};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// The maximum number of containers of an instance. A journal's leader tracks at most 64 cells. The limit is half of that, because an
/// instance has twice as many cells as usual while its containers move.
const CONTAINERS_MAX: u32 = 32;

type Sites = BTreeMap<String, DeclaredSite>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
struct File {
    down_after: Option<String>,
    hung_after: Option<String>,
    failback_after: Option<String>,
    replace_after: Option<String>,
    clusters: BTreeMap<String, ClusterTable>,
    rules: BTreeMap<String, Rule>,
    instances: BTreeMap<String, InstanceTable>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ClusterTable {
    hosts: BTreeMap<String, String>,
    drain: BTreeSet<String>,
    kubernetes: Option<KubernetesConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    master: String,
    #[serde(default)]
    replicas: Vec<String>,
    #[serde(default)]
    spread: Spread,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Spread {
    /// Round robin, beginning with the master's cluster.
    #[default]
    Even,
    /// Each replica cluster gets one container, and the master's cluster gets the rest.
    NearMaster,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct InstanceTable {
    rule: Option<String>,
    containers: Option<u32>,
    port: Option<u16>,
    addresses: Vec<String>,
    journal: Option<bool>,
    secret: Option<String>,
    config: Vec<String>,
    proxy: toml::Table,
    replay: toml::Table,
    delete: bool,
}

pub(crate) fn parse(bytes: &[u8]) -> Result<Declaration, String> {
    let file: File = from_toml(bytes)?;
    let delays = ActionDelays {
        down_after: duration("down-after", file.down_after.as_deref().unwrap_or("5s"))?,
        hung_after: duration("hung-after", file.hung_after.as_deref().unwrap_or("30s"))?,
        failback_after: duration("failback-after", file.failback_after.as_deref().unwrap_or("30s"))?,
        replace_after: duration("replace-after", file.replace_after.as_deref().unwrap_or("10m"))?,
    };
    if file.clusters.is_empty() {
        return Err("no cluster is declared: add a table [clusters.NAME.hosts]".to_owned());
    }
    let (mut sites, mut capacity) = (Sites::new(), Capacity::default());
    for (name, table) in file.clusters {
        add_cluster(&mut sites, &mut capacity, &name, table)
            .map_err(|why| format!("cluster {name}: {why}"))?;
    }
    let mut instances = BTreeMap::new();
    for (name, table) in file.instances {
        let checked =
            instance(&name, table, &file.rules).and_then(|new| capacity.add_instance(&new).map(|()| new));
        let checked = checked.map_err(|why| format!("instance {name}: {why}"))?;
        instances.insert(name, checked);
    }
    Ok(Declaration {
        delays,
        sites,
        instances,
    })
}

fn duration(key: &str, text: &str) -> Result<Duration, String> {
    match text {
        "never" => Ok(Duration::MAX),
        _ => redoubt_config::duration(text).map_err(|why| format!("{key}: {why}")),
    }
}

fn add_cluster(
    sites: &mut Sites,
    capacity: &mut Capacity,
    cluster: &str,
    table: ClusterTable,
) -> Result<(), String> {
    if table.hosts.is_empty() == table.kubernetes.is_none() {
        return Err("give it either hosts or kubernetes".to_owned());
    }
    if let Some(host) = table.drain.iter().find(|host| !table.hosts.contains_key(*host)) {
        return Err(format!("drain names {host}, which is not among its hosts"));
    }
    let mut add = |name: &str, access| {
        check_name(name)?;
        let drained = table.drain.contains(name);
        let site = DeclaredSite {
            cluster: cluster.to_owned(),
            access,
            drained,
        };
        capacity.add_site(name, &site)?;
        match sites.insert(name.to_owned(), site) {
            Some(other) => Err(format!("cluster {} uses the name {name} too", other.cluster)),
            None => Ok(()),
        }
    };
    for (host, address) in &table.hosts {
        let address = parse_address(address).map_err(|why| format!("host {host}: {why}"))?;
        add(host, SiteAccess::Agent(address))?;
    }
    table.kubernetes.map_or(Ok(()), |config| {
        add(cluster, SiteAccess::Kubernetes(Box::new(config)))
    })
}

fn instance(name: &str, table: InstanceTable, rules: &BTreeMap<String, Rule>) -> Result<Instance, String> {
    check_name(name)?;
    table.secret.as_deref().map(check_name).transpose()?;
    let journal = table.journal.unwrap_or(true);
    if name == redoubt_store::JOURNAL {
        return Err("the operator's own journal has this name".to_owned());
    }
    if name == "default" && journal && table.delete {
        return Err("the journal default can't be deleted".to_owned());
    }
    if !(journal || table.proxy.is_empty() && table.replay.is_empty()) {
        return Err("it has no journal, and so no proxy or replay".to_owned());
    }
    // These two keys have no default. Otherwise a truncated file could shrink an instance to the default values.
    let rule = table.rule.ok_or("the key rule is missing")?;
    let count = table.containers.ok_or("the key containers is missing")?;
    let rule = rules
        .get(&rule)
        .ok_or(format!("there is no table [rules.{rule}]"))?;
    if !(1..=CONTAINERS_MAX).contains(&count) {
        return Err(format!(
            "containers must be 1 to {CONTAINERS_MAX}; to remove the instance, set delete = true"
        ));
    }
    let port = table.port.unwrap_or(6379);
    if port == 0 || port.checked_add(Cell::PORTS).is_none() {
        return Err(format!("port must be 1 to {}", u16::MAX - Cell::PORTS));
    }
    let addresses = table.addresses.iter().map(|text| {
        address(text).ok_or(format!(
            "{text:?} is not an address with a prefix, such as 10.0.0.100/24"
        ))
    });
    Ok(Instance {
        name: name.to_owned(),
        home: rule.master.clone(),
        containers: spread(rule, count)?,
        journal,
        server: Server {
            port,
            config: table.config,
            secret: table.secret,
            addresses: addresses.collect::<Result<_, _>>()?,
            endpoints: Vec::new(),
        },
        proxy: settings(table.proxy)?,
        replay: settings(table.replay)?,
        delete: table.delete,
    })
}

/// The number of containers in each cluster of the rule.
fn spread(rule: &Rule, count: u32) -> Result<BTreeMap<String, u32>, String> {
    let clusters: Vec<_> = [&rule.master].into_iter().chain(&rule.replicas).collect();
    if BTreeSet::from_iter(&clusters).len() < clusters.len() {
        return Err("its rule names a cluster twice".to_owned());
    }
    let mut counts: BTreeMap<_, _> = clusters.iter().map(|name| ((*name).clone(), 0)).collect();
    for n in 0..count as usize {
        let cluster = match rule.spread {
            Spread::Even => clusters[n % clusters.len()],
            Spread::NearMaster => clusters.get(n).copied().unwrap_or(&rule.master),
        };
        *counts.entry(cluster.clone()).or_default() += 1;
    }
    Ok(counts)
}

fn address(text: &str) -> Option<Address> {
    let (ip, prefix) = text.split_once('/')?;
    let (ip, prefix): (IpAddr, u8) = (ip.parse().ok()?, prefix.parse().ok()?);
    let bits = if ip.is_ipv4() { 32 } else { 128 };
    ((1..=bits).contains(&prefix) && !ip.is_unspecified() && !ip.is_multicast())
        .then_some(Address { ip, prefix })
}

fn settings(table: toml::Table) -> Result<Settings, String> {
    let setting = |(key, value)| match value {
        toml::Value::String(text) => Ok((key, text)),
        toml::Value::Integer(number) => Ok((key, number.to_string())),
        toml::Value::Boolean(switch) => Ok((key, switch.to_string())),
        _ => Err(format!("{key} must be a string, a whole number, true or false")),
    };
    table.into_iter().map(setting).collect()
}

//! Parses and checks the declaration's file.

use super::capacity::Capacity;
use super::instance::{InstanceTable, Rule, instance};
use super::{ActionDelays, Declaration, DeclaredSite, SiteAccess, read_names, shards};
use redoubt_client::parse_address;
use redoubt_kubernetes::{KubernetesConfig, PodSettings};
use redoubt_workload::{check_name, from_toml};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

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
    pods: Option<PodSettings>,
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
        let checked = instance(&name, table, &file.rules).and_then(|new| {
            shards::check(&new, &instances)?;
            capacity.add_instance(&new).map(|()| new)
        });
        let checked = checked.map_err(|why| format!("instance {name}: {why}"))?;
        instances.insert(name, checked);
    }
    let declaration = Declaration {
        delays,
        sites,
        instances,
    };
    read_names::check(&declaration).map(|()| declaration)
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
        return Err("the cluster needs either `hosts` or `kubernetes`, but not both".to_owned());
    }
    if table.pods.is_some() && table.kubernetes.is_none() {
        return Err("`pods` needs `kubernetes`: remove that table".to_owned());
    }
    if let Some(host) = table.drain.iter().find(|host| !table.hosts.contains_key(*host)) {
        return Err(format!(
            "`drain` lists {host}, which is not a host of this cluster"
        ));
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
        add(
            cluster,
            SiteAccess::Kubernetes(Box::new((config, table.pods.unwrap_or_default()))),
        )
    })
}

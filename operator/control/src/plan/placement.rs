//! Chooses the sites of an instance's containers and read replicas.

use crate::declaration::{Counts, Declaration, SiteAccess};
use crate::observed::{ObservedInstance, ObservedSite};
use crate::record::Record;
use std::collections::BTreeMap;

/// Returns the numbers of containers and read replicas for each site. Each stays where it is, unless its host is drained or has not
/// responded for a long time.
pub(super) fn place<'a>(
    declaration: &'a Declaration,
    record: &Record,
    observed: &ObservedInstance,
) -> BTreeMap<&'a str, Counts> {
    let instance = &record.instance;
    // Instances that are created together see the same load on each host, so they would all choose the same hosts. To spread them, each
    // instance starts its search at a different host.
    let names = declaration.instances.keys();
    let position = names.take_while(|name| **name < instance.name).count();
    let position = position + instance.as_shard().map_or(0, |(_, number)| number as usize);
    let describe = |name: &'a str, site: &ObservedSite| {
        let is_used = record.sites.contains(name);
        let mut containers = observed.containers.iter();
        Host {
            name,
            is_lost: site.is_silent() && site.unchanged_for >= declaration.delays.replace_after,
            // A host that has a container counts as down only after a delay, so that a single late response does not move the container.
            is_down: site.is_silent() && (!is_used || site.unchanged_for >= declaration.delays.down_after),
            has_container: is_used && !record.read_replica_sites.contains(name),
            has_read_replica: record.read_replica_sites.contains(name),
            has_master: record.master.as_ref().is_some_and(|master| master.site == name),
            replicates: containers.any(|container| container.site == name && container.is_replica()),
            load: site.load,
        }
    };
    let mut wanted = BTreeMap::new();
    for (cluster, counts) in instance.cluster_counts().filter(|(_, counts)| counts.total() > 0) {
        let mut hosts = Vec::new();
        for (name, site) in &declaration.sites {
            match site.access {
                _ if site.cluster != *cluster || site.drained => {}
                SiteAccess::Kubernetes(_) => drop(wanted.insert(name.as_str(), counts)),
                SiteAccess::Agent(_) => {
                    hosts.extend(observed.sites.get(name).map(|site| describe(name.as_str(), site)))
                }
            }
        }
        let first = position % hosts.len().max(1);
        hosts.rotate_left(first);
        wanted.extend(choose_hosts(hosts, counts));
    }
    wanted
}

/// A host, as one instance sees it.
struct Host<'a> {
    name: &'a str,
    is_lost: bool,
    is_down: bool,
    has_container: bool,
    has_read_replica: bool,
    has_master: bool,
    replicates: bool,
    load: usize,
}

/// The read replicas that stay keep their hosts. The containers then choose among the other hosts, and new read replicas get the rest.
/// Among equal hosts, the earlier one in `hosts` wins.
fn choose_hosts(mut hosts: Vec<Host<'_>>, counts: Counts) -> Vec<(&str, Counts)> {
    let (containers, read_replicas) = (counts.containers as usize, counts.read_replicas as usize);
    hosts.sort_by_key(Host::read_replica_rank);
    let spare = hosts.len().saturating_sub(containers);
    let best = hosts.iter().take(read_replicas.min(spare));
    let staying = best
        .take_while(|host| host.has_read_replica && !host.is_lost)
        .count();
    hosts[staying..].sort_by_key(Host::container_rank);
    let end = hosts.len().min(staying + containers);
    let mut chosen = Vec::from_iter(
        hosts
            .drain(staying..end)
            .map(|host| (host.name, Counts::ONE_CONTAINER)),
    );
    hosts.sort_by_key(Host::read_replica_rank);
    hosts.truncate(read_replicas);
    chosen.extend(hosts.iter().map(|host| (host.name, Counts::ONE_READ_REPLICA)));
    chosen
}

/// The host with the lowest rank is the best.
type Rank = ([bool; 6], usize);

impl Host<'_> {
    fn container_rank(&self) -> Rank {
        let drawbacks = [
            self.is_lost,
            !self.has_container,
            self.is_down,
            self.has_read_replica,
            !self.has_master,
            !self.replicates,
        ];
        (drawbacks, self.load)
    }

    fn read_replica_rank(&self) -> Rank {
        let drawbacks = [
            self.is_lost,
            !self.has_read_replica,
            self.is_down,
            self.has_container,
            self.has_master,
            !self.replicates,
        ];
        (drawbacks, self.load)
    }
}

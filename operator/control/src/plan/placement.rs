//! Chooses the sites of an instance's containers.

use crate::declaration::{Declaration, SiteAccess};
use crate::observe::ObservedInstance;
use crate::record::Record;
use std::collections::BTreeMap;

/// Returns the number of containers for each site. A container stays where it is, unless its host is drained or has not responded for a
/// long time.
pub(super) fn place<'a>(
    declaration: &'a Declaration,
    record: &Record,
    observed: &ObservedInstance,
) -> BTreeMap<&'a str, u32> {
    let instance = &record.instance;
    // Instances that are created together see the same load on each host, so they would all choose the same hosts. To spread them, each
    // instance starts its search at a different host.
    let names = declaration.instances.keys();
    let position = names.take_while(|name| **name < instance.name).count();
    let position = position + instance.as_shard().map_or(0, |(_, number)| number as usize);
    let mut wanted = BTreeMap::new();
    for (cluster, count) in instance.containers.iter().filter(|(_, count)| **count > 0) {
        let mut hosts = Vec::new();
        for (name, site) in &declaration.sites {
            match site.access {
                _ if site.cluster != *cluster || site.drained => {}
                SiteAccess::Kubernetes(_) => drop(wanted.insert(name.as_str(), *count)),
                SiteAccess::Agent(_) => hosts.extend(observed.sites.get(name).map(|site| (name, site))),
            }
        }
        let first = position % hosts.len().max(1);
        hosts.rotate_left(first);
        hosts.sort_by_key(|(name, site)| {
            let is_lost = site.is_silent() && site.unchanged_for >= declaration.delays.replace_after;
            // A host that has a container counts as down only after a delay, so that a single late response does not move the container.
            let is_down = site.is_silent()
                && (!record.sites.contains(*name) || site.unchanged_for >= declaration.delays.down_after);
            let has_master = record.master.as_ref().is_some_and(|master| master.site == **name);
            let mut containers = observed.containers.iter();
            let has_replica = containers.any(|container| container.site == **name && container.is_replica());
            let is_new = !record.sites.contains(*name);
            (is_lost, is_new, is_down, !has_master, !has_replica, site.load)
        });
        hosts.truncate(*count as usize);
        wanted.extend(hosts.iter().map(|(name, _)| (name.as_str(), 1)));
    }
    wanted
}

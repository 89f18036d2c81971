//! Chooses the sites of an instance's containers.

use crate::declaration::{Declaration, SiteAccess};
use crate::observe::ObservedInstance;
use crate::record::Record;
use std::collections::BTreeMap;

/// The number of containers for each site. Containers stay where they are, unless their host is drained or has long been silent.
pub(super) fn place<'a>(
    declaration: &'a Declaration,
    record: &Record,
    observed: &ObservedInstance,
) -> BTreeMap<&'a str, u32> {
    let instance = &record.instance;
    // Instances that are created together see the same loads. To spread them, each instance starts its search at a different host.
    let position = declaration
        .instances
        .keys()
        .take_while(|name| **name < instance.name)
        .count();
    let mut wanted = BTreeMap::new();
    for (cluster, count) in instance.containers.iter().filter(|(_, count)| **count > 0) {
        let mut hosts = Vec::new();
        for (name, site) in declaration
            .sites
            .iter()
            .filter(|(_, site)| site.cluster == *cluster && !site.drained)
        {
            match site.access {
                SiteAccess::Kubernetes(_) => drop(wanted.insert(name.as_str(), *count)),
                SiteAccess::Agent(_) => hosts.extend(
                    observed
                        .sites
                        .get(name)
                        .map(|observed_site| (name, observed_site)),
                ),
            }
        }
        let first = position % hosts.len().max(1);
        hosts.rotate_left(first);
        hosts.sort_by_key(|(name, observed_site)| {
            let is_lost =
                observed_site.is_silent() && observed_site.unchanged_for >= declaration.delays.replace_after;
            // A host that has a container counts as down only after a delay, so that a single late response does not move the container.
            let is_down = observed_site.is_silent()
                && (!record.sites.contains(*name)
                    || observed_site.unchanged_for >= declaration.delays.down_after);
            let has_master = record.master.as_ref().is_some_and(|master| master.site == **name);
            let has_replica = observed
                .containers
                .iter()
                .any(|container| container.site == **name && container.is_replica());
            (
                is_lost,
                !record.sites.contains(*name),
                is_down,
                !has_master,
                !has_replica,
                observed_site.load,
            )
        });
        wanted.extend(
            hosts
                .iter()
                .take(*count as usize)
                .map(|(name, _)| (name.as_str(), 1)),
        );
    }
    wanted
}

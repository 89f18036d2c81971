//! Checks that the names of read replicas in Kubernetes are free. Their cells and objects have the suffix `-reads`.

use super::{Declaration, Instance, SiteAccess, split_name};
use std::collections::BTreeMap;

pub(super) fn check(declaration: &Declaration) -> Result<(), String> {
    let instances = &declaration.instances;
    let is_kubernetes =
        |cluster: &str| matches!(declaration.access(cluster), Some(SiteAccess::Kubernetes(_)));
    for (name, instance) in instances {
        for cluster in instance
            .containers
            .keys()
            .filter(|cluster| is_kubernetes(cluster))
        {
            if let Some(base) = cluster.strip_suffix("-reads")
                && is_kubernetes(base)
                && instance.read_replicas.contains_key(base)
            {
                return Err(format!(
                    "instance {name}: its read replicas in {base} and its cells in {cluster} would have the same names: rename one of these clusters, or remove `read-replicas`"
                ));
            }
            if let Some(owner) = name_owner(instance, instances)
                && owner.read_replicas.contains_key(cluster)
            {
                return Err(format!(
                    "instance {name}: the read replicas of {0} need this name in the Kubernetes cluster {cluster}: choose another name, or remove `read-replicas` from {0}",
                    owner.name
                ));
            }
        }
    }
    Ok(())
}

/// Returns the instance whose read replicas would have an object with the name of `instance`. Their headless Service ends in `-reads-pods`.
fn name_owner<'a>(instance: &Instance, instances: &'a BTreeMap<String, Instance>) -> Option<&'a Instance> {
    // The objects of a shard have a number after the instance's name.
    if instance.shards.is_some() {
        return None;
    }
    let name = instance.name.strip_suffix("-pods").unwrap_or(&instance.name);
    let workload = name.strip_suffix("-reads")?;
    let dataset = split_name(workload).and_then(|(dataset, _)| instances.get(dataset));
    dataset
        .filter(|owner| owner.shards.is_some())
        .or_else(|| instances.get(workload).filter(|owner| owner.shards.is_none()))
}

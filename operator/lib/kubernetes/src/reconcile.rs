//! Makes one workload's Kubernetes objects match its custom resource.
//!
//! This module reads the objects first, and the custom resource afterwards. Each write succeeds only if the object still has the version
//! that was read. Reading in the opposite order could lose data. For example, an old operator reads a container count of 2 from the
//! resource, and then pauses. Its successor raises the count to 3. The old operator continues, finds a third volume, and deletes it as
//! surplus.

use crate::actions::set_finalizer;
use crate::api::{Api, Error, ObjectKind, is_deleted};
use crate::cluster::Cluster;
use crate::group::{Group, WORKLOAD_LABEL};
use crate::objects::{WorkloadPart, belongs_to, is_surplus};
use crate::report;
use crate::resource::WorkloadSpec;
use redoubt_env::blocking::lock;
use serde_json::Value;

pub(crate) async fn reconcile(site: &Cluster, api: Api, name: &str) -> Result<(), Error> {
    let live = LiveObjects::read(&api, name).await?;
    let mut resource = api.get(ObjectKind::Workload, name).await?.unwrap_or_default();
    let Some(spec) = WorkloadSpec::from_resource(&resource, &site.name)? else {
        return Ok(());
    };
    let outcome = if is_deleted(&resource) {
        let remaining = live.next_to_delete(&resource, &spec);
        if remaining.is_empty() {
            set_finalizer(&mut resource, false);
            api.replace(ObjectKind::Workload, &resource).await?;
            lock(&site.declared).remove(name);
            site.observer.invalidate();
            return Ok(());
        }
        delete_all(&api, remaining).await
    } else {
        apply_all(site, &api, &resource, &spec, &live).await
    };
    if let Ok(()) | Err(Error::Refused(_)) = outcome {
        let mut status = report::status(&site.config, &resource, &spec, &live.pods, outcome.as_ref().err());
        // A new operator keeps the former keys until it has read the instance's record.
        let declared = lock(&site.declared).get(name).cloned();
        if let Some(keys) = declared.or_else(|| resource["status"].get("declared").cloned()) {
            status["declared"] = keys;
        }
        if resource["status"] != status {
            resource["status"] = status;
            api.replace_status(ObjectKind::Workload, &resource).await?;
            site.observer.invalidate();
        }
    }
    outcome
}

/// The existing objects of a workload. They are found by their names, or by the workload's label.
struct LiveObjects {
    parts: Vec<(Group, WorkloadPart, Option<Value>)>,
    pods: Vec<Value>,
    claims: Vec<Value>,
}

impl LiveObjects {
    async fn read(api: &Api, workload: &str) -> Result<LiveObjects, Error> {
        let mut parts = Vec::new();
        for group in Group::ALL {
            for part in WorkloadPart::ALL {
                let live = api.get(part.kind(), &part.name(group, workload)).await?;
                parts.push((group, part, live));
            }
        }
        let values = Group::ALL.map(|group| group.label(workload)).join(",");
        let label = format!("{WORKLOAD_LABEL} in ({values})");
        let pods = api.list(ObjectKind::Pod, &label).await?;
        let claims = api.list(ObjectKind::VolumeClaim, &label).await?;
        Ok(LiveObjects { parts, pods, claims })
    }

    /// Returns the objects to delete next while the workload is being removed. Pods and volume claims are deleted only after the
    /// StatefulSet is gone, because the StatefulSet would create them again. The claims stay if somebody else has deleted the resource.
    fn next_to_delete(&self, resource: &Value, spec: &WorkloadSpec) -> Vec<(ObjectKind, &Value)> {
        let parts = self.parts.iter();
        let parts = parts.filter_map(|(_, part, live)| Some((part.kind(), live.as_ref()?)));
        let mut remaining: Vec<_> = parts.filter(|(_, live)| belongs_to(live, resource)).collect();
        if remaining.is_empty() {
            remaining.extend(self.pods.iter().map(|pod| (ObjectKind::Pod, pod)));
            if spec.is_marked_removed(resource) {
                remaining.extend(self.claims.iter().map(|claim| (ObjectKind::VolumeClaim, claim)));
            }
        }
        remaining
    }
}

async fn apply_all(
    site: &Cluster,
    api: &Api,
    resource: &Value,
    spec: &WorkloadSpec,
    live: &LiveObjects,
) -> Result<(), Error> {
    for (group, part, live) in &live.parts {
        if *group == Group::Main || spec.pod_count(*group) > 0 {
            let wanted = part.desired_object(*group, &site.config, resource, spec, live.as_ref())?;
            api.apply(part.kind(), &wanted).await?;
        } else if let Some(unused) = live.as_ref().filter(|live| belongs_to(live, resource)) {
            api.delete(part.kind(), unused).await?;
        }
    }
    // Delete the volume claims of containers that the workload no longer has. The StatefulSet's retention policy could do this instead, but
    // that policy would also delete claims after a user ran `kubectl scale` by mistake.
    let surplus = live.claims.iter().filter(|claim| is_surplus(claim, spec));
    let surplus = surplus.map(|claim| (ObjectKind::VolumeClaim, claim)).collect();
    delete_all(api, surplus).await
}

async fn delete_all(api: &Api, objects: Vec<(ObjectKind, &Value)>) -> Result<(), Error> {
    for (kind, object) in objects {
        api.delete(kind, object).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn only_the_operators_own_removal_deletes_volumes() {
        let workload = json!({ "name": "orders", "containers": 1, "plain": { "port": 1, "endpoints": [] } });
        let spec = json!({ "site": "east", "token": { "epoch": 1, "task": 1 }, "workload": workload });
        let (mut spec, mut resource): (WorkloadSpec, _) = (from_value(spec).unwrap(), json!({}));
        let live = LiveObjects {
            parts: Vec::new(),
            pods: vec![json!({})],
            claims: vec![json!({})],
        };
        let deleted = |resource: &Value, spec: &WorkloadSpec| {
            Vec::from_iter(
                live.next_to_delete(resource, spec)
                    .into_iter()
                    .map(|(kind, _)| kind),
            )
        };
        assert_eq!(deleted(&resource, &spec), [ObjectKind::Pod]);
        spec.mark_removed(&mut resource);
        assert_eq!(
            deleted(&resource, &spec),
            [ObjectKind::Pod, ObjectKind::VolumeClaim]
        );
        // The removal failed after its mark, and a later action has cancelled it.
        spec.token.task += 2;
        assert_eq!(deleted(&resource, &spec), [ObjectKind::Pod]);
    }
}

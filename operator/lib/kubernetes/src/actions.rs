//! Carries out actions in such a way that a delayed request never undoes a later request.
//!
//! Each action carries a *token*, a number that orders the actions on one workload. An action reads the resource, and is refused as
//! outdated if its own token is lower than the resource's token. Otherwise it writes with the resource version as a precondition.
//!
//! These steps do not protect a creation, which has no precondition and may arrive after a later removal. So a creation only makes a
//! *placeholder*: a resource without a spec, which runs nothing. A removal stores its token in a ConfigMap, where the token outlasts the
//! resource. Apply and Remove take their steps in opposite orders:
//!
//! ```text
//! Apply:   read the resource, or create a placeholder ─▶ check the ConfigMap ─▶ write the spec
//! Remove:  write the ConfigMap ─▶ read the resource ─▶ mark it as removed ─▶ delete it
//! ```
//!
//! So when an outdated Apply races with a Remove, at least one of them notices the other. Either the Apply sees the removal's token and is
//! refused, or the Remove sees the resource and deletes it.

use crate::api::{Api, Error, ObjectKind, is_deleted, list_items};
use crate::cluster::Cluster;
use crate::group::Group;
use crate::resource::{FINALIZER, Removals, WorkloadSpec, check_token};
use crate::{objects, pod, report};
use redoubt_workload::{Action, Token, check_name};
use serde_json::{Value, json};

/// The ConfigMap that holds the [`Removals`]. It is installed together with the operator's permissions, so the operator needs no access to
/// other ConfigMaps.
const REMOVALS: &str = "redoubt-removals";
/// The key in that ConfigMap. It is also the version of the format.
const REMOVALS_KEY: &str = "v1";

pub(crate) async fn perform(site: &Cluster, api: Api, token: Token, action: &Action) -> Result<(), Error> {
    let (_, name) = action.verb_and_workload();
    check_name(name).map_err(Error::Refused)?;
    if let Action::Remove { .. } = action {
        return remove(site, &api, token, name).await;
    }
    let found = api.get(ObjectKind::Workload, name).await?;
    let mut resource = found.unwrap_or_default();
    if is_deleted(&resource) {
        return Err(Error::Unavailable(format!("{name} is being removed")));
    }
    let before = WorkloadSpec::from_resource(&resource, &site.name)?;
    let spec = WorkloadSpec::after_action(before, &site.name, token, action)?;
    // The template is built before any write. So the action is refused if the controller could not make a Pod for this workload.
    pod::template(Group::Main, &site.config, &spec)?;
    if resource.is_null() {
        // This early check only avoids creating a needless placeholder.
        read_removals(&api).await?.1.check(name, token)?;
        let placeholder = objects::blank_object(ObjectKind::Workload, name);
        resource = api.create(ObjectKind::Workload, &placeholder).await?;
    }
    read_removals(&api).await?.1.check(name, token)?;
    resource["spec"] = spec.to_json();
    set_finalizer(&mut resource, true);
    api.replace(ObjectKind::Workload, &resource).await?;
    match action {
        Action::Restart {
            container,
            incarnation,
            ..
        } => {
            let missing = || Error::Refused(format!("{name} has no container {container}"));
            let (group, pod) = spec.pod_of(container).ok_or_else(missing)?;
            let template = pod::template(group, &site.config, &spec)?;
            restart(&api, &group.name(name), &pod, incarnation, &template).await
        }
        // Revive needs no further step: the kubelet restarts ended processes, and no request can speed that up.
        _ => Ok(()),
    }
}

async fn restart(
    api: &Api,
    set_name: &str,
    pod: &str,
    incarnation: &str,
    template: &Value,
) -> Result<(), Error> {
    let pod = api.get(ObjectKind::Pod, pod).await?;
    let Some(pod) = pod.filter(|pod| report::incarnation(pod) == incarnation && !is_deleted(pod)) else {
        return Ok(());
    };
    // Wait until Kubernetes has seen the current template. Otherwise the new Pod would use an older template and need a second restart.
    let set = api.get(ObjectKind::StatefulSet, set_name).await?;
    let set = set.unwrap_or_default();
    if pod::revision(&set["spec"]["template"]) != pod::revision(template)
        || set["status"]["observedGeneration"] != set["metadata"]["generation"]
    {
        return Err(Error::Unavailable(format!(
            "can't restart the Pod yet: the StatefulSet {set_name} is not up to date"
        )));
    }
    api.delete(ObjectKind::Pod, &pod).await
}

async fn remove(site: &Cluster, api: &Api, token: Token, name: &str) -> Result<(), Error> {
    let (mut map, mut removals) = read_removals(api).await?;
    removals.record(name, token)?;
    map["data"][REMOVALS_KEY] = json!(removals).to_string().into();
    api.replace(ObjectKind::ConfigMap, &map).await?;
    let Some(mut resource) = api.get(ObjectKind::Workload, name).await? else {
        return Ok(());
    };
    if let Some(spec) = WorkloadSpec::from_resource(&resource, &site.name)? {
        check_token(token, spec.token)?;
        // The mark comes first, because the controller would keep the volumes of a deleted resource without it.
        spec.mark_removed(&mut resource);
        resource = api.replace(ObjectKind::Workload, &resource).await?;
    }
    api.delete(ObjectKind::Workload, &resource).await
}

/// Returns the ConfigMap and the removals that it holds.
async fn read_removals(api: &Api) -> Result<(Value, Removals), Error> {
    let Some(map) = api.get(ObjectKind::ConfigMap, REMOVALS).await? else {
        return Err(Error::Refused(format!(
            "the ConfigMap {REMOVALS} is missing: apply rbac.yaml in this namespace"
        )));
    };
    let json = map["data"][REMOVALS_KEY].as_str();
    let removals = json.map(serde_json::from_str).transpose();
    let removals =
        removals.map_err(|error| Error::Refused(format!("can't read the ConfigMap {REMOVALS}: {error}")))?;
    Ok((map, removals.unwrap_or_default()))
}

/// Adds or removes the operator's finalizer, and keeps all others.
pub(crate) fn set_finalizer(resource: &mut Value, is_set: bool) {
    let finalizers = &mut resource["metadata"]["finalizers"];
    let others = list_items(finalizers).filter(|name| *name != FINALIZER).cloned();
    *finalizers = others.chain(is_set.then(|| FINALIZER.into())).collect();
}

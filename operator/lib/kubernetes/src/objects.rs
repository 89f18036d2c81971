//! Builds the Kubernetes objects that a custom resource requires.

use crate::api::{Error, ObjectKind, list_items, name_of};
use crate::group::{DATA_VOLUME, Group, WORKLOAD_LABEL, labels};
use crate::pod_settings::SiteConfig;
use crate::resource::WorkloadSpec;
use crate::{KubernetesConfig, pod};
use serde_json::{Value, json};

/// One of the objects that each [`Group`] of a workload has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WorkloadPart {
    ClientService,
    HeadlessService,
    DisruptionBudget,
    StatefulSet,
}

impl WorkloadPart {
    /// The clients' Service comes first, so that trouble with another object never delays a failover.
    pub(crate) const ALL: [WorkloadPart; 4] = [
        Self::ClientService,
        Self::HeadlessService,
        Self::DisruptionBudget,
        Self::StatefulSet,
    ];

    pub(crate) fn kind(self) -> ObjectKind {
        match self {
            Self::ClientService | Self::HeadlessService => ObjectKind::Service,
            Self::DisruptionBudget => ObjectKind::DisruptionBudget,
            Self::StatefulSet => ObjectKind::StatefulSet,
        }
    }

    pub(crate) fn name(self, group: Group, workload: &str) -> String {
        match self {
            Self::HeadlessService => group.headless_service(workload),
            _ => group.name(workload),
        }
    }

    /// Returns the desired object, to be applied over the `live` object.
    pub(crate) fn desired_object(
        self,
        group: Group,
        config: &SiteConfig,
        resource: &Value,
        spec: &WorkloadSpec,
        live: Option<&Value>,
    ) -> Result<Value, Error> {
        let workload = &spec.workload.name;
        let name = self.name(group, workload);
        let mut object = blank_object(self.kind(), &name);
        if let Some(live) = live {
            if !belongs_to(live, resource) {
                let kind = self.kind().resource().kind;
                return Err(Error::Refused(format!(
                    "the {kind} {name} exists and is not this instance's: delete that object, or rename the instance"
                )));
            }
            object["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
        }
        object["metadata"]["labels"] = labels(workload);
        // A delayed request may create the object after its owner was deleted. This reference then makes Kubernetes garbage-collect the
        // object.
        object["metadata"]["ownerReferences"] = json!([{
            "apiVersion": resource["apiVersion"],
            "kind": resource["kind"],
            "name": workload,
            "uid": resource["metadata"]["uid"],
            "controller": true,
        }]);
        let mut selector = json!({ WORKLOAD_LABEL: group.label(workload) });
        let (server, options) = spec.server()?;
        let mut ports = vec![json!({ "name": "redis", "port": server.port, "targetPort": "redis" })];
        let sentinel = |port| json!({ "name": "sentinel", "port": port, "targetPort": port });
        ports.extend(options.sentinel_port.map(sentinel));
        object["spec"] = match self {
            Self::ClientService => {
                if spec.is_plain() {
                    // If the master is unknown or on another site, the name is empty and the Service selects no Pod.
                    let master = spec.pod_of(&spec.route).map(|(_, pod)| pod).unwrap_or_default();
                    selector["statefulset.kubernetes.io/pod-name"] = master.into();
                }
                let mut service =
                    json!({ "type": config.service_type, "selector": selector, "ports": ports });
                if group == Group::Main && !spec.is_plain() && spec.workload.containers == 1 {
                    // This site has only one cell, so send clients to that cell even while the cell is not ready. While the cell's own
                    // server is loading, the cell forwards clients to the serving cell on another site.
                    service["publishNotReadyAddresses"] = true.into();
                }
                service
            }
            Self::HeadlessService => json!({
                "clusterIP": "None",
                "publishNotReadyAddresses": true,
                "selector": selector,
                "ports": ports,
            }),
            Self::DisruptionBudget => json!({ "maxUnavailable": 1, "selector": { "matchLabels": selector } }),
            Self::StatefulSet => json!({
                "serviceName": Self::HeadlessService.name(group, workload),
                "replicas": spec.pod_count(group),
                "podManagementPolicy": "Parallel",
                // The operator decides the order of restarts, since it knows which Pod is the master.
                "updateStrategy": { "type": "OnDelete" },
                "selector": { "matchLabels": selector },
                "template": pod::template(group, config, spec)?,
                // Keep the existing templates, because Kubernetes refuses any change to them.
                "volumeClaimTemplates": match live {
                    Some(live) => live["spec"]["volumeClaimTemplates"].clone(),
                    None => json!([volume_claim(config)]),
                },
            }),
        };
        Ok(object)
    }
}

fn volume_claim(config: &KubernetesConfig) -> Value {
    let mut spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": { "requests": { "storage": config.storage.as_deref().unwrap_or("20Gi") } },
    });
    if let Some(class) = &config.storage_class {
        spec["storageClassName"] = json!(class);
    }
    json!({ "metadata": { "name": DATA_VOLUME }, "spec": spec })
}

/// Whether a volume claim is no longer needed, because the workload now has fewer containers.
pub(crate) fn is_surplus(volume_claim: &Value, spec: &WorkloadSpec) -> bool {
    Group::ALL.into_iter().any(|group| {
        let prefix = format!("{DATA_VOLUME}-{}-", group.name(&spec.workload.name));
        let ordinal = name_of(volume_claim).strip_prefix(&prefix);
        ordinal
            .and_then(|n| n.parse::<u32>().ok())
            .is_some_and(|n| n >= spec.pod_count(group))
    })
}

/// Whether the operator made `object` for this resource. Either the label or the owner reference is enough as proof. So if one of the two
/// is removed, the operator still recognizes the object and can restore the missing one.
pub(crate) fn belongs_to(object: &Value, resource: &Value) -> bool {
    object["metadata"]["labels"][WORKLOAD_LABEL] == name_of(resource)
        || list_items(&object["metadata"]["ownerReferences"])
            .any(|owner| owner["uid"] == resource["metadata"]["uid"])
}

/// An object with nothing but its kind and name.
pub(crate) fn blank_object(kind: ObjectKind, name: &str) -> Value {
    let resource = kind.resource();
    json!({ "apiVersion": resource.api_version, "kind": resource.kind, "metadata": { "name": name } })
}

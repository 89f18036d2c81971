//! Adds the user's choices of placement and identity to a Pod. This module is pure.

use crate::KubernetesConfig;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::ops::Deref;

type Fields = Map<String, Value>;

/// The table `[clusters.NAME.pods]` of the declaration. The API server checks the values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct PodSettings {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    tolerations: Vec<Fields>,
    affinity: Fields,
    topology_spread_constraints: Option<Vec<Fields>>,
    priority_class_name: Option<String>,
    service_account_name: Option<String>,
    security_context: Fields,
}

/// All settings of one cluster.
#[derive(Clone)]
pub(crate) struct SiteConfig {
    pub(crate) cluster: KubernetesConfig,
    pub(crate) pods: PodSettings,
}

impl Deref for SiteConfig {
    type Target = KubernetesConfig;

    fn deref(&self) -> &KubernetesConfig {
        &self.cluster
    }
}

impl PodSettings {
    /// Changes the `spec` of a Pod. `selector` matches the Pods of its StatefulSet.
    pub(crate) fn change_spec(&self, spec: &mut Value, selector: &Value) {
        for (name, fields) in [
            ("affinity", &self.affinity),
            ("securityContext", &self.security_context),
        ] {
            if let Some(own) = spec[name].as_object_mut() {
                own.extend(fields.clone());
                // TOML has no null.
                own.retain(|_, value| value != "");
            }
        }
        spec["tolerations"] = json!(self.tolerations);
        for (name, value) in [
            ("priorityClassName", &self.priority_class_name),
            ("serviceAccountName", &self.service_account_name),
        ] {
            if let Some(value) = value {
                spec[name] = json!(value);
            }
        }
        let mut constraints = self.topology_spread_constraints.clone().unwrap_or_default();
        for constraint in &mut constraints {
            constraint
                .entry("labelSelector")
                .or_insert_with(|| selector.clone());
        }
        spec["topologySpreadConstraints"] = json!(constraints);
    }

    /// Spreads the Pods over the zones, unless the user has chosen the constraints.
    pub(crate) fn spread_over_zones(&self, spec: &mut Value, selector: &Value) {
        if self.topology_spread_constraints.is_none() {
            spec["topologySpreadConstraints"] = json!([{
                "maxSkew": 1,
                "topologyKey": "topology.kubernetes.io/zone",
                "whenUnsatisfiable": "ScheduleAnyway",
                "labelSelector": selector,
            }]);
        }
    }

    /// Adds the labels and annotations whose names the operator does not use. Returns their text for a checksum, which is empty without any.
    pub(crate) fn change_metadata(&self, metadata: &mut Value) -> String {
        let mut text = String::new();
        for (kind, added) in [("labels", &self.labels), ("annotations", &self.annotations)] {
            for (name, value) in added {
                if metadata[kind][name].is_null() {
                    metadata[kind][name] = json!(value);
                    text += &json!([kind, name, value]).to_string();
                }
            }
        }
        text
    }
}

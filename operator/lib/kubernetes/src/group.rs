//! Divides a workload's Pods into two groups, each with its own StatefulSet, Services and budget. Names and labels their objects.
//!
//! The read replicas' Pods have another value in the label that names the workload. So no selector of the main group matches them, and the
//! main group's objects are the same with and without read replicas.

use crate::api::MANAGER;
use serde_json::{Value, json};

/// The label that names the workload. All objects, Pods and volume claims of the workload carry this label.
/// For its value on Pods and claims, see [`Group::label`].
pub(crate) const WORKLOAD_LABEL: &str = "redoubt.io/workload";
/// The name of each Pod's persistent volume.
pub(crate) const DATA_VOLUME: &str = "data";
/// No workload's name has a dot.
const READS_LABEL_SUFFIX: &str = ".reads";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    /// The master and its standbys, or plain servers.
    Main,
    ReadReplicas,
}

impl Group {
    pub(crate) const ALL: [Group; 2] = [Group::Main, Group::ReadReplicas];

    /// Returns the group's name within a workload or a site.
    pub(crate) fn name(self, base: &str) -> String {
        match self {
            Group::Main => base.to_owned(),
            Group::ReadReplicas => format!("{base}-reads"),
        }
    }

    /// Returns the name of the Service that gives each Pod its DNS name.
    pub(crate) fn headless_service(self, workload: &str) -> String {
        format!("{}-pods", self.name(workload))
    }

    /// Returns the value of the workload's label on the group's Pods and volume claims.
    pub(crate) fn label(self, workload: &str) -> String {
        match self {
            Group::Main => workload.to_owned(),
            Group::ReadReplicas => format!("{workload}{READS_LABEL_SUFFIX}"),
        }
    }
}

/// Returns the workload that a value of [`Group::label`] names.
pub(crate) fn labelled_workload(label: &str) -> &str {
    label.strip_suffix(READS_LABEL_SUFFIX).unwrap_or(label)
}

pub(crate) fn labels(workload: &str) -> Value {
    json!({
        WORKLOAD_LABEL: workload,
        "app.kubernetes.io/name": "redoubt",
        "app.kubernetes.io/instance": workload,
        "app.kubernetes.io/managed-by": MANAGER,
    })
}

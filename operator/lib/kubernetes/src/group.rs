//! Divides a workload's Pods into two groups, each with its own StatefulSet, Services and budget.
//!
//! The read replicas' Pods have another value in the label that names the workload. So no selector of the main group matches them, and the
//! main group's objects are the same with and without read replicas.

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

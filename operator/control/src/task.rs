//! Defines the tasks of an instance. Each task is idempotent, so the next operator can repeat a task that was interrupted.

use crate::declaration::{Counts, RestoreSource};
use crate::observed::{JournalEnd, JournalState, ObservedContainer, ObservedInstance, SiteState};
use redoubt_config::size_shown;
use redoubt_types::Quota;
use redoubt_workload::Workload;
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Task {
    CreateJournal,
    /// Writes the first data into a new journal.
    Restore {
        source: RestoreSource,
    },
    SetQuota(#[serde(with = "StoredQuota")] Quota),
    Deploy {
        site: String,
        workload: Workload,
    },
    /// Reduces the number of containers or read replicas on a site.
    Shrink {
        site: String,
        workload: Workload,
    },
    Revive {
        site: String,
    },
    Restart(Restart),
    /// Replaces a failed master, or chooses the first master.
    Failover {
        from: Option<Target>,
        to: Target,
    },
    /// Replaces a healthy master, without losing a write.
    Handover {
        from: Target,
        to: Target,
    },
    /// Makes a plain server a replica.
    Follow {
        replica: Target,
        master: Target,
    },
    Route {
        site: String,
        master: String,
    },
    Remove {
        site: String,
    },
    ExportJournal,
    /// Makes a plain master read-only, and copies its dataset.
    ExportServer {
        master: Target,
    },
    /// Lets a plain server take writes again.
    Thaw {
        server: Target,
    },
    /// Deletes the instance's record. If `base`, the instance's last export, was made from a journal, the task also deletes that journal.
    Delete {
        base: Option<LastBase>,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Quota")]
struct StoredQuota {
    disk_bytes: Option<u64>,
    bytes_per_second: Option<u64>,
}

/// The restart of one incarnation of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restart {
    pub(crate) site: String,
    pub(crate) container: String,
    pub(crate) incarnation: String,
    pub(crate) cause: RestartCause,
}

/// Why a container is restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RestartCause {
    Hung,
    Outdated,
}

/// The container that a task acts on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) site: String,
    pub(crate) container: String,
    pub(crate) address: Option<String>,
    /// The run ID of a plain server. A task does not touch any other process at the same address.
    pub(crate) run_id: Option<String>,
}

impl Target {
    pub(crate) fn from_observed(found: &ObservedContainer) -> Target {
        Target {
            site: found.site.clone(),
            container: found.name().to_owned(),
            address: found.report.address.clone(),
            run_id: found.run_id().cloned(),
        }
    }
}

/// A *last base* is the RDB file to which the operator exports an instance's data before it deletes the instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastBase {
    /// The file's path, and the name of the operator that has the file.
    pub(crate) place: String,
    /// The journal position that the base covers. `None` for plain servers.
    pub(crate) end: Option<JournalEnd>,
}

/// The change that a finished task makes to the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecordChange {
    None,
    Promoted(Target),
    Deployed(String),
    Removed(String),
    Exported(LastBase),
    WritesAllowed(String),
    Restored(RestoreSource),
    Deleted,
}

/// A resource that a task needs exclusively.
#[derive(PartialEq, Eq)]
enum Resource<'a> {
    Site(&'a str),
    Container(&'a str),
    Master,
    Quota,
}

impl Task {
    /// Returns the name of the task's kind, as events show it.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Task::CreateJournal => "create-journal",
            Task::Restore { .. } => "restore",
            Task::SetQuota(_) => "quota",
            Task::Deploy { .. } | Task::Shrink { .. } => "deploy",
            Task::Revive { .. } => "revive",
            Task::Restart(_) => "restart",
            Task::Failover { from: None, .. } => "promote",
            Task::Failover { .. } | Task::Handover { .. } => "failover",
            Task::Follow { .. } => "follow",
            Task::Route { .. } => "route",
            Task::Remove { .. } => "remove",
            Task::ExportJournal | Task::ExportServer { .. } => "export",
            Task::Thaw { .. } => "thaw",
            Task::Delete { .. } => "delete",
        }
    }

    /// Whether the task removes a copy of the data or interrupts clients, although no failure requires it. Such a task begins only while no
    /// other task runs.
    pub(crate) fn is_voluntary(&self) -> bool {
        match self {
            Task::Restart(restart) => restart.cause == RestartCause::Outdated,
            Task::Shrink { .. }
            | Task::Handover { .. }
            | Task::Remove { .. }
            | Task::ExportServer { .. }
            | Task::Delete { .. } => true,
            _ => false,
        }
    }

    /// Whether this task must wait until `running` has ended. Repairs on different sites don't wait for each other, so a hung host delays
    /// no other host.
    pub(crate) fn waits_for(&self, running: &Task) -> bool {
        match (self, running) {
            // The running task is about to change the master in the record. If `Follow` did not wait, the replica would follow the old
            // master.
            (Task::Follow { .. }, Task::Failover { .. } | Task::Handover { .. }) => true,
            (Task::Failover { to, .. }, Task::Remove { site } | Task::Shrink { site, .. }) => {
                to.site == *site
            }
            (_, Task::Delete { .. }) => true,
            _ => {
                let taken = running.resources();
                self.is_voluntary() || self.resources().iter().any(|resource| taken.contains(resource))
            }
        }
    }

    fn resources(&self) -> Vec<Resource<'_>> {
        match self {
            Task::Deploy { site, .. }
            | Task::Shrink { site, .. }
            | Task::Revive { site }
            | Task::Route { site, .. }
            | Task::Remove { site } => vec![Resource::Site(site)],
            Task::Restart(Restart { site, container, .. }) => {
                vec![Resource::Site(site), Resource::Container(container)]
            }
            Task::Follow { replica, .. } => vec![Resource::Container(&replica.container)],
            Task::Failover { to, .. } | Task::Handover { to, .. } => {
                vec![Resource::Master, Resource::Container(&to.container)]
            }
            Task::SetQuota(_) => vec![Resource::Quota],
            Task::CreateJournal
            | Task::Restore { .. }
            | Task::ExportJournal
            | Task::ExportServer { .. }
            | Task::Thaw { .. }
            | Task::Delete { .. } => vec![Resource::Master],
        }
    }

    /// Whether the task is safe to run, however long ago it was planned. A task is safe if it removes nothing, or has already taken effect.
    pub(crate) fn is_harmless(&self, observed: &ObservedInstance) -> bool {
        let state = |site| observed.sites.get(site).map(|site| &site.state);
        match self {
            Task::CreateJournal
            | Task::Deploy { .. }
            | Task::Revive { .. }
            | Task::ExportJournal
            | Task::Thaw { .. }
            | Task::Route { .. } => true,
            Task::Shrink { site, workload } => {
                matches!(state(site), Some(SiteState::Deployed(deployed)) if deployed.workload == *workload)
            }
            Task::Remove { site } => match state(site) {
                Some(SiteState::Deployed(deployed)) => deployed.removing,
                other => other == Some(&SiteState::Empty),
            },
            Task::Restart(restart) => observed
                .container(&restart.container)
                .is_some_and(|found| found.is_reported && found.report.incarnation != restart.incarnation),
            Task::Failover { to, .. } | Task::Handover { to, .. } => observed.is_only_master(&to.container),
            Task::Follow { replica, master } => observed
                .container(&replica.container)
                .and_then(|found| found.probe.as_ref())
                .is_some_and(|probe| probe.master_address == master.address),
            Task::Delete { .. } => observed.journal == JournalState::Missing,
            Task::ExportServer { .. } | Task::Restore { .. } | Task::SetQuota(_) => false,
        }
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Task::CreateJournal => write!(f, "create the journal"),
            Task::Restore { source } => match &source.base {
                Some(file) => write!(f, "restore the data of {}", file.display()),
                None => write!(
                    f,
                    "restore the data of the journal {}",
                    source.journal.as_deref().unwrap_or_default()
                ),
            },
            Task::SetQuota(quota) => {
                let [disk, rate] = [quota.disk_bytes, quota.bytes_per_second]
                    .map(|limit| limit.map_or("none".to_owned(), size_shown));
                write!(f, "set the disk quota to {disk}, and the rate quota to {rate}")
            }
            Task::Deploy { site, workload } | Task::Shrink { site, workload } => {
                write!(f, "deploy {} to {site}", Counts::of(workload))
            }
            Task::Revive { site } => write!(f, "start the ended processes on {site}"),
            Task::Restart(restart) => write!(f, "restart {}", restart.container),
            Task::Failover { from: Some(from), to } | Task::Handover { from, to }
                if from.container != to.container =>
            {
                write!(f, "demote {}, promote {}", from.container, to.container)
            }
            Task::Failover { to, .. } | Task::Handover { to, .. } => write!(f, "promote {}", to.container),
            Task::Follow { replica, master } => {
                write!(f, "make {} a replica of {}", replica.container, master.container)
            }
            Task::Route { site, master } => write!(f, "direct the clients in {site} to {master}"),
            Task::Remove { site } => write!(f, "remove the containers from {site}"),
            Task::ExportJournal => write!(f, "export a last base"),
            Task::ExportServer { master } => {
                write!(f, "stop writes on {} and export a last base", master.container)
            }
            Task::Thaw { server } => write!(f, "allow writes on {} again", server.container),
            Task::Delete { .. } => write!(f, "delete the instance"),
        }
    }
}

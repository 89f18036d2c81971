//! Defines a plan, and the inputs that all rules of the planner read.

use crate::declaration::{ActionDelays, Counts, Declaration, SiteAccess};
use crate::observed::{ObservedContainer, ObservedInstance};
use crate::record::Record;
use crate::task::Task;
use redoubt_workload::Workload;
use std::collections::BTreeMap;

pub(super) const JOURNAL_GONE: &str = "its journal is gone, and a new journal would erase all keys on its servers: \
    save their data, then run `redoubt journal create`";

#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The tasks, each with its reason.
    pub(crate) tasks: Vec<(Task, String)>,
    /// The ways in which the instance differs from its declaration, where no task can fix the difference yet.
    pub(crate) wait_reasons: Vec<String>,
    /// The sites that get their first containers later, each with its workload. The command `plan` checks these settings too.
    pub(crate) later_deployments: Vec<(String, Workload)>,
}

impl Plan {
    pub(crate) fn is_settled(&self) -> bool {
        self.tasks.is_empty() && self.wait_reasons.is_empty()
    }

    pub(crate) fn contains(&self, task: &Task) -> bool {
        self.tasks.iter().any(|(listed, _)| listed == task)
    }

    /// Whether the plan has a deployment whose site and workload satisfy `is_match`.
    pub(super) fn deploys(&self, is_match: impl Fn(&str, &Workload) -> bool) -> bool {
        let mut tasks = self.tasks.iter();
        tasks.any(|(task, _)| matches!(task, Task::Deploy { site, workload } if is_match(site, workload)))
    }

    pub(super) fn add(&mut self, task: Task, why: impl Into<String>) {
        if !self.contains(&task) {
            self.tasks.push((task, why.into()));
        }
    }

    pub(crate) fn add_wait_reason(&mut self, why: impl Into<String>) {
        self.wait_reasons.push(why.into());
    }
}

/// All inputs of a plan.
pub(super) struct PlanInputs<'a> {
    pub(super) declaration: &'a Declaration,
    pub(super) delays: ActionDelays,
    pub(super) record: &'a Record,
    pub(super) observed: &'a ObservedInstance,
    /// The numbers of containers and read replicas that each site should have.
    pub(super) wanted_counts: BTreeMap<&'a str, Counts>,
    /// The container that the record names as the master, or `None` if that container does not serve.
    pub(super) master: Option<&'a ObservedContainer>,
}

impl<'a> PlanInputs<'a> {
    /// Returns the containers that can be the master. These are all except the read replicas.
    pub(super) fn containers(&self) -> impl Iterator<Item = &'a ObservedContainer> + use<'a> {
        let all = self.observed.containers.iter();
        all.filter(|container| !container.is_read_replica)
    }

    pub(super) fn read_replicas(&self) -> impl Iterator<Item = &'a ObservedContainer> + use<'a> {
        let all = self.observed.containers.iter();
        all.filter(|container| container.is_read_replica)
    }

    pub(super) fn workload(&self, counts: Counts) -> Workload {
        self.record.instance.workload(counts, &self.observed.endpoints)
    }

    /// Whether the site is in the cluster where the master belongs.
    pub(super) fn is_home(&self, site: &str) -> bool {
        let site = self.declaration.sites.get(site);
        site.is_some_and(|site| site.cluster == self.record.instance.home)
    }

    /// Whether the placement keeps this container or read replica.
    pub(super) fn is_wanted(&self, container: &ObservedContainer) -> bool {
        let site = container.site.as_str();
        let counts = self.wanted_counts.get(site).copied().unwrap_or_default();
        let count = match container.is_read_replica {
            true => counts.read_replicas,
            false => counts.containers,
        };
        let all = self.observed.containers.iter();
        let alike =
            all.filter(|other| other.site == site && other.is_read_replica == container.is_read_replica);
        alike
            .take(count as usize)
            .any(|other| other.name() == container.name())
    }

    /// Whether `site` is a host that should change between a read replica and a cell that can take over. Its present cell is removed
    /// first. So a running cell always has the role that its host reports.
    pub(super) fn changes_role(&self, site: &str) -> bool {
        let is_host = matches!(self.declaration.access(site), Some(SiteAccess::Agent(_)));
        let has_read_replica = self.record.read_replica_sites.contains(site);
        let wanted = self.wanted_counts.get(site);
        is_host
            && self.record.sites.contains(site)
            && wanted.is_some_and(|wanted| wanted.has_only_read_replicas() != has_read_replica)
    }

    /// Whether the master serves, or the instance is a mirror and needs none.
    pub(super) fn has_needed_master(&self) -> bool {
        self.master.is_some() || self.observed.is_mirror()
    }

    /// Whether the serving cell reports that it serves no client.
    pub(super) fn has_outage(&self) -> bool {
        self.observed.fault.as_ref().is_some_and(|fault| fault.is_outage)
    }

    pub(super) fn is_master(&self, container: &ObservedContainer) -> bool {
        self.master
            .is_some_and(|master| master.name() == container.name())
    }
}

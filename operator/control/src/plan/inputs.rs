//! Defines a plan, and the inputs that all rules of the planner read.

use crate::declaration::{ActionDelays, Declaration};
use crate::observe::{ObservedContainer, ObservedInstance};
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
    /// The number of containers that each site should have.
    pub(super) wanted_counts: BTreeMap<&'a str, u32>,
    /// The container that the record names as the master, or `None` if that container does not serve.
    pub(super) master: Option<&'a ObservedContainer>,
}

impl<'a> PlanInputs<'a> {
    pub(super) fn containers(&self) -> std::slice::Iter<'a, ObservedContainer> {
        self.observed.containers.iter()
    }

    /// Whether the site is in the cluster where the master belongs.
    pub(super) fn is_home(&self, site: &str) -> bool {
        let site = self.declaration.sites.get(site);
        site.is_some_and(|site| site.cluster == self.record.instance.home)
    }

    /// Whether the placement keeps this container.
    pub(super) fn is_wanted(&self, container: &ObservedContainer) -> bool {
        let site = container.site.as_str();
        let count = self.wanted_counts.get(site).copied().unwrap_or(0) as usize;
        let mut kept = self.containers().filter(|other| other.site == site).take(count);
        kept.any(|other| other.name() == container.name())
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

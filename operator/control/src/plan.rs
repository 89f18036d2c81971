//! Decides what to do for one instance. The plan is a pure function of the declaration, the operator's record and the observed state.
//!
//! A plan lists the tasks that are safe now, the most urgent first. The caller begins each task that need not wait for a running task
//! ([`Task::waits_for`]), observes, and plans again.
//!
//! Invariants:
//! - A copy of the data is removed in only two cases: the master serves and all remaining containers are healthy, or all data is kept
//!   elsewhere.
//! - An instance that may hold data never gets a new journal, because a new journal would empty its servers.
//! - After a recovery of the journal, no server is stopped until every cell has joined the recovered journal.
//! - A journal is deleted only when a last base (an exported RDB file) covers its tail.
//! - A plain server (one without a journal) that has lost its data is never promoted while another server may have that data.

mod deletion;
mod failover;
mod placement;
mod repair;
mod rollout;
#[cfg(test)]
mod tests;

use crate::declaration::{Declaration, Patience};
use crate::observe::{Journal, Observed, Seen};
use crate::record::Record;
use crate::task::Task;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The tasks, each with its reason.
    pub(crate) tasks: Vec<(Task, String)>,
    /// The differences between the instance and its declaration that no task can fix yet.
    pub(crate) waits: Vec<String>,
}

impl Plan {
    pub(crate) fn is_settled(&self) -> bool {
        self.tasks.is_empty() && self.waits.is_empty()
    }

    pub(crate) fn lists(&self, task: &Task) -> bool {
        self.tasks.iter().any(|(listed, _)| listed == task)
    }

    fn add(&mut self, task: Task, why: impl Into<String>) {
        if !self.lists(&task) {
            self.tasks.push((task, why.into()));
        }
    }

    fn wait(&mut self, why: impl Into<String>) {
        self.waits.push(why.into());
    }
}

/// All inputs of a plan.
struct Situation<'a> {
    declaration: &'a Declaration,
    patience: Patience,
    record: &'a Record,
    observed: &'a Observed,
    /// The number of containers that each site should have.
    wanted: BTreeMap<&'a str, u32>,
    /// The record's master, if it serves.
    master: Option<&'a Seen>,
}

/// Returns the plan for one instance. The caller must first pass `declaration` and `observed` to the record's `learn`.
pub(crate) fn plan(declaration: &Declaration, record: &Record, observed: &Observed) -> Plan {
    let situation = Situation {
        declaration,
        patience: declaration.patience,
        record,
        observed,
        wanted: placement::place(declaration, record, observed),
        master: observed.master(record),
    };
    let mut plan = Plan::default();
    if record.has_former_cells(observed) {
        plan.wait(JOURNAL_REPLACED);
        failover::plan(&situation, &mut plan);
        repair::plan(&situation, &mut plan);
        return plan;
    }
    if record.is_deleting() {
        deletion::plan(&situation, &mut plan);
        return plan;
    }
    let declared = declaration.instances.get(&record.instance.name);
    match declared.map(|declared| declared.fixed_key_changed(&record.instance)) {
        None => plan.wait("it is missing from the declaration and keeps running: to remove it, declare it with delete = true"),
        Some(Some(key)) => plan.wait(format!("its {key} can't change, so its earlier declaration stays in effect")),
        Some(None) => {}
    }
    match &observed.journal {
        // The journal was deleted, but the response was lost.
        Journal::Missing if record.base.is_some() && record.sites.is_empty() => {
            plan.add(
                Task::Delete {
                    base: record.base.clone(),
                },
                "its deletion had gone too far to be called off",
            );
            return plan;
        }
        Journal::Missing if record.holds_data => {
            // Plan nothing, not even a restart: the servers' memory may hold the last copy.
            plan.wait(JOURNAL_GONE);
            return plan;
        }
        Journal::Missing => plan.add(Task::CreateJournal, "the instance is new"),
        Journal::Unavailable(why) => plan.wait(format!("its journal can't be asked: {why}")),
        Journal::Found { .. } | Journal::Unused => {}
    }
    failover::plan(&situation, &mut plan);
    repair::plan(&situation, &mut plan);
    if declared.is_some() {
        rollout::plan(&situation, &mut plan);
    }
    plan
}

const JOURNAL_GONE: &str = "its journal is gone, and a new one would empty its servers: save their data, then run `redoubt journal create`";
const JOURNAL_REPLACED: &str = "its journal has a new cluster id, and its servers may hold writes that the journal lacks: save their data, then end \
                                the processes of each cell that has not joined";

impl Situation<'_> {
    /// Whether the site is in the cluster where the master belongs.
    fn is_home(&self, site: &str) -> bool {
        self.declaration
            .sites
            .get(site)
            .is_some_and(|site| site.cluster == self.record.instance.home)
    }

    /// Whether the placement keeps this container.
    fn is_wanted(&self, seen: &Seen) -> bool {
        let count = self.wanted.get(seen.site.as_str()).copied().unwrap_or(0);
        let of_site = self
            .observed
            .containers
            .iter()
            .filter(|other| other.site == seen.site);
        of_site
            .take(count as usize)
            .any(|other| other.name() == seen.name())
    }

    fn is_master(&self, seen: &Seen) -> bool {
        self.master.is_some_and(|master| master.name() == seen.name())
    }
}

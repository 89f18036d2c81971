//! Defines the facts about an instance that the operator must store, because the operator can't observe them after a failure. This module
//! is pure.
//!
//! An instance runs either as cells, which have a journal, or as *plain servers*, which have none.

mod refusal;

use crate::declaration::{Counts, Declaration, Instance};
use crate::observed::{JournalState, ObservedContainer, ObservedInstance, RestoreState, Role};
use crate::task::{LastBase, RecordChange, Target, Task};
use redoubt_workload::Workload;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The instance as it was last declared. The operator still manages an instance that vanishes from the file.
    pub(crate) instance: Instance,
    /// The sites that have, or may have, containers of the instance.
    pub(crate) sites: BTreeSet<String>,
    /// Those of `sites` that run only read replicas. The placement needs to know this of a host that does not answer.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) read_replica_sites: BTreeSet<String>,
    /// The sites where a delayed request to remove containers may still arrive. A new deployment to such a site takes the site out of this
    /// set. After the deployment, the site refuses the delayed request, because that request's token is older than the deployment's token.
    pub(crate) condemned: BTreeSet<String>,
    /// The sites where plain servers with data were found after the master was chosen. These servers may have the real dataset.
    pub(crate) strangers: BTreeSet<String>,
    /// Whether the instance may hold data. If so, the instance never gets a new journal, and it is removed only after its data has been
    /// exported (see `LastBase`).
    pub(crate) holds_data: bool,
    /// The cluster id of the journal that the cells belong to. After a recovery it stays the old id until every cell has joined the
    /// recovered journal.
    #[serde(default)]
    pub(crate) cluster: Option<String>,
    /// The master. For cells, this field follows the journal's writer with a delay. For plain servers, this field defines the master.
    pub(crate) master: Option<Target>,
    /// The plain replicas that were in sync when the master was last healthy, each with its run ID.
    pub(crate) in_sync: BTreeMap<String, String>,
    /// The plain servers that may have been made read-only so that their data could be exported (see `LastBase`).
    pub(crate) frozen: BTreeSet<String>,
    pub(crate) base: Option<LastBase>,
    /// Whether the instance is new, and its journal does not hold the whole restored dataset yet. No container is deployed meanwhile.
    #[serde(default)]
    pub(crate) awaits_restore: bool,
    /// Why a shard may be removed. The dataset's loop decides that, so the value has its own key in the store.
    #[serde(skip)]
    pub(crate) removal: Option<Removal>,
}

/// A reason that allows the removal of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Removal {
    /// The shard has no slots, and its journal accepts none. This is final.
    Retired,
    /// The whole dataset is being deleted, and its moves have ended. This counts only while the declaration asks for the deletion.
    WithDataset,
}

impl Record {
    pub(crate) fn new(instance: Instance) -> Record {
        Record {
            awaits_restore: instance.restore.is_some(),
            // A shard's journal exists before its record.
            holds_data: instance.as_shard().is_some(),
            instance,
            sites: BTreeSet::new(),
            read_replica_sites: BTreeSet::new(),
            condemned: BTreeSet::new(),
            strangers: BTreeSet::new(),
            cluster: None,
            master: None,
            in_sync: BTreeMap::new(),
            frozen: BTreeSet::new(),
            base: None,
            removal: None,
        }
    }

    pub(crate) fn master_name(&self) -> Option<&str> {
        Some(&self.master.as_ref()?.container)
    }

    pub(crate) fn master_address(&self) -> Option<&str> {
        self.master.as_ref()?.address.as_deref()
    }

    /// Returns the recorded master's container, if that container serves.
    pub(crate) fn serving_master<'a>(&self, observed: &'a ObservedInstance) -> Option<&'a ObservedContainer> {
        let master = self.master.as_ref()?;
        let container = observed.container(&master.container)?;
        (container.role == Role::Master && container.run_id() == master.run_id.as_ref()).then_some(container)
    }

    /// Updates the record from the declaration and an observation.
    pub(crate) fn update_from(&mut self, declaration: &Declaration, observed: &ObservedInstance) {
        let declared = declaration.of(&self.instance);
        let declared = declared.as_ref();
        if let Some(declared) = declared.filter(|new| self.refusal(new, observed).is_none()) {
            self.instance = self.with_kept_keys(declared.clone(), observed);
        }
        self.instance.pause = declared.map_or(self.instance.pause, |declared| declared.pause);
        self.instance.delete = match (self.instance.as_shard(), self.removal) {
            (Some(_), None) => false,
            (Some(_), Some(Removal::Retired)) => true,
            _ => declared.is_some_and(|declared| declared.delete),
        };
        self.sites.retain(|site| declaration.sites.contains_key(site));
        self.update_sites(observed);
        // A restore begins with FLUSHALL, so it must not reach an instance that has had a cell. This matters if the record was lost.
        self.awaits_restore = match observed.restore {
            RestoreState::Allowed => self.awaits_restore,
            RestoreState::Unfinished => true,
            RestoreState::Forbidden => false,
        } && self.sites.is_empty();
        if let JournalState::Found(journal) = &observed.journal {
            let (end, reporting) = (&journal.end, &journal.reporting_cells);
            self.holds_data = true;
            // A record from an earlier release has no cluster id. In that case, the instance's cells belong to the observed journal if at
            // least one of them reports to that journal.
            if (self.cluster.is_none() && !reporting.is_empty()) || self.have_all_joined(observed, reporting)
            {
                self.cluster = Some(end.cluster.clone());
            }
            self.cluster.get_or_insert_with(|| "unknown".to_owned());
            self.base
                .take_if(|base| !self.instance.delete || base.end.as_ref() != Some(end));
            // The first master after a switch is no failover.
            self.master.take_if(|_| journal.is_mirror);
            if self.master.is_none()
                && let Some(writer) = &journal.writer
            {
                self.master = observed.container(writer).map(Target::from_observed);
            }
        }
        if !self.instance.journal && self.serving_master(observed).is_some() {
            self.in_sync.retain(|name, _| observed.container(name).is_some());
            for container in &observed.containers {
                match (&container.role, &container.probe) {
                    (Role::Replica { .. }, Some(probe)) => {
                        self.in_sync
                            .insert(container.name().to_owned(), probe.run_id.clone());
                    }
                    // Wait before removing a replica from `in_sync`. When a master dies, the operator may see the replicas lose their link
                    // before it sees that the master is dead.
                    _ if container.unchanged_for
                        > declaration.delays.down_after.max(redoubt_workload::ANSWER_LIFE) =>
                    {
                        self.in_sync.remove(container.name());
                    }
                    _ => {}
                }
            }
        }
    }

    /// Keeps the keys `restart` and `restore` where their change would only restart the containers.
    fn with_kept_keys(&self, mut declared: Instance, observed: &ObservedInstance) -> Instance {
        let lacks_restart = |name: &String| {
            let options = observed.sites.get(name).and_then(|site| site.options.as_ref());
            options.is_some_and(|options| options.restart.is_none())
        };
        if declared.server.options.restart.is_none() && !self.sites.iter().all(lacks_restart) {
            declared.server.options.restart = self.instance.server.options.restart.clone();
        }
        if !self.awaits_restore {
            declared.restore.clone_from(&self.instance.restore);
        }
        declared
    }

    /// Whether every cell that this instance may have follows the observed journal.
    fn have_all_joined(&self, observed: &ObservedInstance, reporting: &BTreeSet<String>) -> bool {
        let has_joined = |container: &ObservedContainer| {
            reporting.contains(container.name()) && !matches!(container.role, Role::Silent(_))
        };
        observed.containers.iter().all(has_joined) && self.sites.iter().all(|site| observed.answers(site))
    }

    /// Whether the journal was recovered or created again, and a cell may still belong to the former journal. That cell's server may hold
    /// the last copy of acknowledged writes (H26).
    pub(crate) fn has_former_cells(&self, observed: &ObservedInstance) -> bool {
        matches!(&observed.journal, JournalState::Found(journal) if self.cluster.as_ref() != Some(&journal.end.cluster))
    }

    fn update_sites(&mut self, observed: &ObservedInstance) {
        for (name, site) in &observed.sites {
            // The site has containers, but the record shows no deployment to that site. So it is unknown which data these containers hold.
            if site.deployed().is_some_and(|deployed| !deployed.removing) && self.sites.insert(name.clone()) {
                self.holds_data = true;
                if !self.instance.journal && self.master.is_some() {
                    self.strangers.insert(name.clone());
                }
            }
            if let Some(deployed) = site.deployed().filter(|deployed| !deployed.removing) {
                self.note_workload(name, &deployed.workload);
            }
            let mut containers = observed.containers.iter().filter(|item| item.site == *name);
            let has_no_own_data = |container: &ObservedContainer| {
                container.is_replica() || container.loaded_state().is_some_and(|probe| probe.keys == 0)
            };
            if !site.is_silent() && containers.all(has_no_own_data) {
                self.strangers.remove(name);
            }
        }
        let master = self.master.as_ref().map(|master| &master.site);
        self.strangers
            .retain(|site| self.sites.contains(site) && Some(site) != master);
        self.condemned.retain(|site| self.sites.contains(site));
        self.read_replica_sites.retain(|site| self.sites.contains(site));
    }

    /// Records whether the workload that `site` has, or may have, consists only of read replicas.
    fn note_workload(&mut self, site: &str, workload: &Workload) {
        if Counts::of(workload).has_only_read_replicas() {
            self.read_replica_sites.insert(site.to_owned());
        } else {
            self.read_replica_sites.remove(site);
        }
    }

    /// Records the possible effects of a task before it runs.
    pub(crate) fn begin_task(&mut self, task: &Task) {
        match task {
            Task::Deploy { site, workload } => {
                self.sites.insert(site.clone());
                self.note_workload(site, workload);
            }
            Task::Shrink { site, .. } | Task::Remove { site } => drop(self.condemned.insert(site.clone())),
            Task::Failover { .. } => self.holds_data = true,
            Task::ExportServer { master } => drop(self.frozen.insert(master.container.clone())),
            _ => {}
        }
    }

    /// Records the effect of a finished task.
    pub(crate) fn finish_task(&mut self, effect: RecordChange) {
        match effect {
            RecordChange::Promoted(master) => {
                self.in_sync.remove(&master.container);
                self.master = Some(master);
            }
            RecordChange::Deployed(site) => drop(self.condemned.remove(&site)),
            RecordChange::Removed(site) => drop(self.sites.remove(&site)),
            RecordChange::Exported(base) => self.base = self.instance.delete.then_some(base),
            RecordChange::WritesAllowed(container) => drop(self.frozen.remove(&container)),
            // The user may have corrected the source during the task.
            RecordChange::Restored(source) => self.awaits_restore &= self.instance.restore != Some(source),
            RecordChange::None | RecordChange::Deleted => {}
        }
    }

    /// Whether the instance is being deleted. For an instance of plain servers, the deletion can't be cancelled once the last base is
    /// stored.
    pub(crate) fn is_deleting(&self) -> bool {
        self.instance.delete || (!self.instance.journal && self.base.is_some())
    }
}

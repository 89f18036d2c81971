//! Carries out tasks in the simulated world, and fails the test if a task would lose data.

use super::world::{ProcessState, SimulatedContainer, World};
use crate::declaration::Counts;
use crate::task::{LastBase, RecordChange, Restart, Task};
use redoubt_workload::Workload;

/// The outcome of the tasks of one step: they succeed, their requests are lost, or their responses are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    Delivered,
    RequestLost,
    ResponseLost,
}

impl World {
    /// Runs one step, with all tasks that may run together. Returns those tasks, or `None` if there is nothing left to do.
    pub(super) fn reconcile(&mut self, delivery: Delivery) -> Option<Vec<Task>> {
        let plan = self.step();
        if plan.is_settled() || self.is_deleted {
            return None;
        }
        let mut running = Vec::new();
        for (task, _) in plan.tasks {
            if !running.iter().any(|other| task.waits_for(other)) {
                self.record.begin_task(&task);
                running.push(task);
            }
        }
        for task in running.iter().filter(|_| delivery != Delivery::RequestLost) {
            let effect = self.perform(task);
            if delivery == Delivery::Delivered {
                self.is_deleted |= effect == RecordChange::Deleted;
                self.record.finish_task(effect);
            }
        }
        Some(running)
    }

    /// Runs one step per simulated second, for `seconds` seconds or until there is nothing left to do. Returns a description of the tasks
    /// that ran.
    pub(super) fn run(&mut self, seconds: usize) -> String {
        let tasks = std::iter::from_fn(|| self.reconcile(Delivery::Delivered))
            .take(seconds)
            .flatten();
        tasks.map(|task| task.to_string()).collect::<Vec<_>>().join("; ")
    }

    fn perform(&mut self, task: &Task) -> RecordChange {
        let is_cell = self.record.instance.journal;
        match task {
            Task::CreateJournal => {
                let is_empty = self.units.values().all(|unit| unit.data.is_empty());
                assert!(is_empty, "a new journal empties the servers");
                self.journal.get_or_insert_default();
            }
            Task::Restore { source } => {
                assert!(self.units.is_empty(), "a restore empties the servers");
                self.journal = Some([0].into());
                self.is_half_restored = false;
                return RecordChange::Restored(source.clone());
            }
            Task::SetQuota(quota) => self.quota = *quota,
            Task::Deploy { site, workload } | Task::Shrink { site, workload } => {
                self.apply(site, Some(workload));
                return RecordChange::Deployed(site.clone());
            }
            Task::Remove { site } => {
                self.apply(site, None);
                return RecordChange::Removed(site.clone());
            }
            Task::Revive { site } => {
                for (name, unit) in self.units.clone() {
                    if unit.site == *site && unit.state == ProcessState::Ended {
                        self.start(&name, site);
                    }
                }
            }
            Task::Restart(Restart { site, container, .. }) => {
                let is_alone = self.record.instance.containers.values().sum::<u32>() == 1;
                let is_master = self.serving().as_ref() == Some(container);
                assert!(is_alone || !is_master, "the master is restarted");
                self.start(container, site);
            }
            Task::Failover { to, .. } | Task::Handover { to, .. } if is_cell => {
                assert!(
                    !self.units[&to.container].is_read_replica,
                    "a read replica is promoted"
                );
                self.writer = Some(to.container.clone());
                return RecordChange::Promoted(to.clone());
            }
            Task::Failover { to, .. } => {
                let had_data = |name| self.units.get(name).is_some_and(|unit| !unit.data.is_empty());
                let in_sync_has_data = self.record.in_sync.keys().any(had_data);
                let loses_data = in_sync_has_data && !had_data(&to.container);
                assert!(!loses_data, "an empty server is promoted");
                self.unit(&to.container).follows = None;
                return RecordChange::Promoted(to.clone());
            }
            Task::Handover { from, to } => {
                let [old, new] = [from, to].map(|target| &self.units[&target.container].data);
                assert_eq!(old, new, "a handover loses writes");
                self.unit(&from.container).follows = Some(to.container.clone());
                self.unit(&to.container).follows = None;
                return RecordChange::Promoted(to.clone());
            }
            Task::Follow { replica, master } => {
                let expected = Some(master.container.clone());
                assert_eq!(self.serving(), expected, "a server follows a false master");
                self.unit(&replica.container).follows = Some(master.container.clone());
            }
            Task::Route { master, .. } => self.route = master.clone(),
            Task::ExportJournal => {
                self.base = self.journal.clone();
                let (place, end) = (String::new(), self.journal_end());
                return RecordChange::Exported(LastBase { place, end });
            }
            Task::ExportServer { master } => {
                self.unit(&master.container).frozen = true;
                self.base = Some(self.units[&master.container].data.clone());
                let place = String::new();
                return RecordChange::Exported(LastBase { place, end: None });
            }
            Task::Thaw { server } => {
                self.unit(&server.container).frozen = false;
                return RecordChange::WritesAllowed(server.container.clone());
            }
            Task::Delete { .. } => {
                assert!(self.units.is_empty(), "containers are left behind");
                assert!(
                    self.journal
                        .take()
                        .is_none_or(|writes| writes == self.base.clone().unwrap_or_default()),
                    "the last base lacks writes"
                );
                return RecordChange::Deleted;
            }
        }
        RecordChange::None
    }

    fn apply(&mut self, site: &str, workload: Option<&Workload>) {
        let counts = workload.map(Counts::of).unwrap_or_default();
        let containers = (0..counts.containers).map(|n| format!("west-{n}"));
        let pods = containers.chain((0..counts.read_replicas).map(|n| format!("west-reads-{n}")));
        let names = Vec::from_iter(pods.map(|pod| if site == "west" { pod } else { site.to_owned() }));
        if site != "west" && workload.is_some() {
            assert_eq!(counts.total(), 1, "a host runs one container");
            let keeps_role =
                |unit: &SimulatedContainer| unit.is_read_replica == counts.has_only_read_replicas();
            assert!(
                self.units.get(site).is_none_or(keeps_role),
                "a running cell gets another role"
            );
        }
        let mut removed = self.units.clone();
        removed.retain(|name, unit| unit.site == site && !names.contains(name));
        for (name, unit) in &removed {
            let is_master = self.record.master_name() == Some(name);
            let saved_data = self.journal.clone().or(self.base.clone()).unwrap_or_default();
            match self.record.is_deleting() {
                true => assert!(
                    !is_master || saved_data.is_superset(&unit.data),
                    "the last copy is removed"
                ),
                false if unit.is_read_replica => {}
                false => assert!(
                    self.serving().is_some_and(|master| master != *name),
                    "a copy is removed without another master"
                ),
            }
            self.units.remove(name);
        }
        self.workloads.remove(site);
        self.workloads
            .extend(workload.map(|workload| (site.to_owned(), workload.clone())));
        for name in names {
            if !self.units.contains_key(&name) {
                self.start(&name, site);
            }
        }
    }
}

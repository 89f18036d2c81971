//! Plans the roll-out and the removal of read replicas. They are deployed and repaired like any other container.
//!
//! Their roll-out is independent of that of the other cells. So a broken read replica stops only the roll-out of the read replicas.

use super::deletion::remove_from_site;
use super::inputs::{Plan, PlanInputs};
use super::rollout::{report_other_versions, restart_unready};
use crate::declaration::Counts;
use crate::observed::{JournalState, ObservedContainer};
use crate::task::Task;
use redoubt_workload::ANSWER_LIFE;

const SURPLUS_REASON: &str = "the instance has enough other read replicas";

pub(super) fn plan(inputs: &PlanInputs<'_>, plan: &mut Plan) {
    if !matches!(inputs.observed.journal, JournalState::Found(_)) {
        return;
    }
    // This removal needs no master, because the cell that replaces the read replica may be the only one that can serve.
    for (name, site) in &inputs.observed.sites {
        if inputs.record.read_replica_sites.contains(name) && inputs.changes_role(name) {
            let why = "the host is needed for a cell that can take over";
            remove_from_site(inputs, name, site, why, plan);
        }
    }
    if inputs.has_needed_master() && !inputs.has_outage() {
        roll_out(inputs, plan);
    }
}

/// Restarts one outdated read replica and removes the surplus ones, while those that stay serve reads.
fn roll_out(inputs: &PlanInputs<'_>, plan: &mut Plan) {
    let is_staying = |container: &&ObservedContainer| {
        inputs.is_wanted(container) && container.is_running() && container.is_replica()
    };
    let staying = Vec::from_iter(inputs.read_replicas().filter(is_staying));
    let mut unready = staying.clone();
    unready.retain(|container| container.report.is_unready);
    for container in &unready {
        let name = container.name();
        plan.add_wait_reason(format!("{name} is not ready: its Pod fails the readiness probe"));
    }
    let is_deploying = plan.deploys(|_, workload| workload.read_replicas() > 0);
    let has_other_version = report_other_versions(inputs, inputs.read_replicas(), plan);
    let declared_count = inputs.record.instance.read_replicas.values().sum::<u32>() as usize;
    if is_deploying || has_other_version || staying.len() != declared_count {
        return;
    }
    // Just after a restart, a report of good health may still come from the previous process.
    let is_steady = staying
        .iter()
        .all(|container| container.unchanged_for >= ANSWER_LIFE);
    if !unready.is_empty() {
        if is_steady {
            restart_unready(inputs, &unready, plan);
        }
        return;
    }
    match staying.iter().find(|container| container.report.outdated) {
        Some(container) if is_steady => plan.restart_outdated(container, "it has outdated settings"),
        Some(container) => plan.add_wait_reason(format!(
            "{} has outdated settings, and is restarted once the read replicas have been healthy for a few seconds",
            container.name()
        )),
        None => {}
    }
    remove_surplus(inputs, plan);
}

fn remove_surplus(inputs: &PlanInputs<'_>, plan: &mut Plan) {
    for (name, site) in &inputs.observed.sites {
        let deployed = site.deployed().filter(|deployed| !deployed.removing);
        let held = deployed.map(|deployed| Counts::of(&deployed.workload));
        match (inputs.wanted_counts.get(name.as_str()), held) {
            (None, _) if inputs.record.read_replica_sites.contains(name) => {
                remove_from_site(inputs, name, site, SURPLUS_REASON, plan)
            }
            (Some(wanted), Some(held))
                if held.read_replicas > wanted.read_replicas && !inputs.changes_role(name) =>
            {
                let counts = Counts {
                    read_replicas: wanted.read_replicas,
                    ..held
                };
                let (site, workload) = (name.clone(), inputs.workload(counts));
                plan.add(Task::Shrink { site, workload }, SURPLUS_REASON);
            }
            _ => {}
        }
    }
}

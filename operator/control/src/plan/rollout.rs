//! Plans the changes to a serving instance that are not a reaction to a failure. These changes move the master, apply new settings and
//! remove surplus containers. The read replicas have their own rules.

use super::deletion::remove_from_site;
use super::failover::preference;
use super::inputs::{Plan, PlanInputs};
use crate::declaration::Counts;
use crate::observed::{JournalState, ObservedContainer};
use crate::task::{Target, Task};
use redoubt_workload::ANSWER_LIFE;
use std::time::Duration;

pub(super) fn plan(inputs: &PlanInputs<'_>, plan: &mut Plan) {
    for container in inputs.containers().filter(|container| container.is_reported) {
        if let Some(problem) = &container.report.address_problem {
            let name = container.name();
            plan.add_wait_reason(format!("{name} can't hold the virtual IP {problem}"));
        }
    }
    if !inputs.has_needed_master() {
        return;
    }
    // The new settings may have caused an outage, and the cells hand over by themselves if that helps. A lone container has no other way to
    // get corrected settings. Writes that fail stop nothing, because a setting such as `maxmemory` mends them.
    if inputs.has_outage() && inputs.containers().count() > 1 {
        return;
    }
    let is_unready = |container: &&ObservedContainer| {
        container.is_running() && container.is_replica() && container.report.is_unready
    };
    for container in inputs.containers().filter(is_unready) {
        let name = container.name();
        plan.add_wait_reason(format!("{name} is not ready: its Pod fails the readiness probe"));
    }
    let is_working = |container: &&ObservedContainer| {
        container.is_running() && (container.is_replica() || inputs.is_master(container))
    };
    let is_staying = |container: &&ObservedContainer| inputs.is_wanted(container) && is_working(container);
    let staying: Vec<_> = inputs.containers().filter(is_staying).collect();
    let is_deploying = plan.deploys(|_, workload| workload.containers > 0);
    let declared_count = inputs.record.instance.container_count();
    let has_other_version = report_other_versions(inputs, inputs.containers(), plan);
    let are_all_working = !is_deploying && !has_other_version && staying.len() == declared_count;
    let (unready, standbys): (Vec<&ObservedContainer>, Vec<&ObservedContainer>) = staying
        .into_iter()
        .filter(|container| container.is_replica())
        .partition(is_unready);
    let is_complete = are_all_working && unready.is_empty();
    let outdated = standbys.iter().find(|container| container.report.outdated);
    // Just after a replica restarts, a report of good health may still come from the replica's previous process. So wait until all such
    // reports have expired.
    let mut replicas = standbys.iter().chain(&unready);
    let is_steady = replicas.all(|container| container.unchanged_for >= ANSWER_LIFE);
    let outdated_master = inputs.master.filter(|master| master.report.outdated);
    let master_to_update = outdated_master.filter(|_| is_complete && is_steady && outdated.is_none());

    if let Some(master) = inputs.master {
        move_master(inputs, master, &standbys, master_to_update.is_some(), plan);
    }
    if !is_complete {
        if are_all_working && is_steady {
            restart_unready(inputs, &unready, plan);
        }
        return;
    }
    let next = outdated.copied().or(outdated_master);
    if let Some(container) = next.filter(|_| !is_steady) {
        plan.add_wait_reason(format!(
            "{} has outdated settings, and is restarted once the replicas have been healthy for a few seconds",
            container.name()
        ));
    } else if let Some(container) = outdated {
        plan.restart_outdated(container, "it has outdated settings");
    } else if let Some(master) = master_to_update.filter(|_| standbys.is_empty()) {
        plan.restart_outdated(master, "it has outdated settings, and no replica could take over");
    }
    if inputs.master.is_none_or(|master| inputs.is_wanted(master)) {
        remove_surplus(inputs, plan);
    }
}

/// Reports each container that has the current settings, and still runs another server than the declared version. Its image or its
/// program is wrong, so the roll-out must stop. Returns whether there is such a container.
pub(super) fn report_other_versions<'a>(
    inputs: &PlanInputs<'_>,
    containers: impl Iterator<Item = &'a ObservedContainer>,
    plan: &mut Plan,
) -> bool {
    let Some(declared) = inputs.record.instance.server.options.version else {
        return false;
    };
    let mut has_any = false;
    for container in containers {
        let is_deployed = container.is_running()
            && !container.report.outdated
            && !plan.deploys(|site, _| site == container.site);
        if is_deployed
            && let Some(version) = &container.version
            && *version != declared.to_string()
        {
            let name = container.name();
            plan.add_wait_reason(format!("{name} runs {version}, and not the declared {declared}"));
            has_any = true;
        }
    }
    has_any
}

/// Restarts an unready standby that has outdated settings, since those settings may be the reason that it does not become ready. The
/// restart is safe, because the journal has all of the standby's data. If a standby has the new settings and is still unready, no further
/// standby is restarted.
pub(super) fn restart_unready(inputs: &PlanInputs<'_>, unready: &[&ObservedContainer], plan: &mut Plan) {
    let may_restart = matches!(inputs.observed.journal, JournalState::Found(_))
        && unready.iter().all(|container| container.report.outdated);
    if let Some(container) = unready.first().filter(|_| may_restart) {
        plan.restart_outdated(container, "it is not ready, and has outdated settings");
    }
}

fn move_master(
    inputs: &PlanInputs<'_>,
    master: &ObservedContainer,
    standbys: &[&ObservedContainer],
    is_outdated: bool,
    plan: &mut Plan,
) {
    let (name, instance) = (master.name(), &inputs.record.instance);
    let site = inputs.observed.sites.get(&master.site);
    let lacks_agent =
        site.is_some_and(|site| site.is_silent() && site.unchanged_for >= inputs.delays.down_after);
    let lacks_address =
        master.report.address_problem.is_some() && master.unchanged_for >= inputs.delays.down_after;
    let mut candidates = standbys.to_vec();
    candidates.retain(|container| {
        container.report.address_problem.is_none()
            && !inputs.record.condemned.contains(&container.site)
            && container.probe.as_ref().is_none_or(|probe| !probe.is_saving)
    });
    let why = if !inputs.is_wanted(master) {
        format!("the master {name} is to be removed")
    } else if lacks_agent && !master.report.leaves_addresses && !instance.server.addresses.is_empty() {
        format!("the agent of the master {name} does not answer, and the virtual IP needs a running agent")
    } else if lacks_address {
        format!("the master {name} can't hold the virtual IP")
    } else if is_outdated {
        format!("the master {name} has outdated settings")
    } else if !inputs.is_home(&master.site) && inputs.delays.failback_after < Duration::MAX {
        let has_been_healthy = |container: &ObservedContainer| {
            let site = inputs.observed.sites.get(&container.site);
            site.is_some_and(|site| {
                site.unchanged_for.min(container.unchanged_for) >= inputs.delays.failback_after
            })
        };
        candidates.retain(|container| {
            inputs.is_home(&container.site) && !container.report.outdated && has_been_healthy(container)
        });
        format!("the master belongs in {}", instance.home)
    } else {
        return;
    };
    let best = candidates.into_iter().max_by_key(|to| preference(inputs, to));
    match best.map(Target::from_observed) {
        Some(to) => {
            let from = Target::from_observed(master);
            plan.add(Task::Handover { from, to }, why);
        }
        None => plan.add_wait_reason(format!(
            "{why}; the master role moves once a replica has been healthy for long enough"
        )),
    }
}

fn remove_surplus(inputs: &PlanInputs<'_>, plan: &mut Plan) {
    const SURPLUS_REASON: &str = "the instance has enough containers on other sites";
    for (name, site) in &inputs.observed.sites {
        let wanted = inputs.wanted_counts.get(name.as_str());
        match (wanted.filter(|_| !inputs.changes_role(name)), site.deployed()) {
            _ if inputs.record.read_replica_sites.contains(name) => {}
            (None, _) => remove_from_site(inputs, name, site, SURPLUS_REASON, plan),
            (Some(wanted), Some(deployed)) if deployed.workload.containers > wanted.containers => {
                let counts = Counts {
                    containers: wanted.containers,
                    ..Counts::of(&deployed.workload)
                };
                let (site, workload) = (name.clone(), inputs.workload(counts));
                let why = "the site has more containers than the instance's rule asks for";
                plan.add(Task::Shrink { site, workload }, why);
            }
            _ => {}
        }
    }
}

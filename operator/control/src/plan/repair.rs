//! Plans the tasks that create, start and connect containers. None of these tasks removes a working copy of the data.

use super::inputs::{Plan, PlanInputs};
use crate::declaration::Counts;
use crate::observed::{JournalState, ObservedContainer, Role, SiteState};
use crate::task::{Restart, RestartCause, Target, Task};
use redoubt_workload::Status;
use std::time::Duration;

/// For this long, a new instance is deployed only to the cluster that should hold its master. This makes the instance's first master start
/// in that cluster.
const HEAD_START: Duration = Duration::from_secs(10);

pub(super) fn plan(inputs: &PlanInputs<'_>, plan: &mut Plan) {
    if let Some(master) = inputs.master.filter(|_| !inputs.record.instance.journal) {
        point_at_master(inputs, &Target::from_observed(master), plan);
    }
    // Another instance may still hold one of this instance's addresses, although that other instance is no longer declared. Validating the
    // declarations can't find that conflict, so check for it here.
    let mut addresses = inputs.record.instance.server.addresses.iter();
    match addresses.find_map(|address| inputs.observed.other_virtual_ips.get_key_value(&address.ip)) {
        Some((ip, other)) => plan.add_wait_reason(format!("instance {other} still has the address {ip}")),
        None => inputs
            .wanted_counts
            .iter()
            .for_each(|(site, counts)| deploy(inputs, site, *counts, plan)),
    }
    let all = inputs.observed.containers.iter();
    for container in all.filter(|container| container.is_reported) {
        restart(inputs, container, plan);
    }
}

/// Points the clients and the other plain servers at the master.
fn point_at_master(inputs: &PlanInputs<'_>, master: &Target, plan: &mut Plan) {
    for (name, site) in &inputs.observed.sites {
        let deployed = site.deployed().filter(|deployed| !deployed.removing);
        let route = deployed.and_then(|deployed| deployed.route.as_ref());
        if route.is_some_and(|route| *route != master.container) {
            let (site, master) = (name.clone(), master.container.clone());
            plan.add(Task::Route { site, master }, "the master has changed");
        }
    }
    // Compare run IDs and not addresses, because a Pod can inherit the address of another Pod.
    let is_other = |container: &&ObservedContainer| container.run_id() != master.run_id.as_ref();
    for container in inputs.containers().filter(is_other) {
        let why = match container.loaded_state().map(|probe| &probe.master_address) {
            _ if inputs.record.strangers.contains(&container.site) => {
                plan.add_wait_reason(format!(
                    "{} has data of unknown origin: save that data, then make the server a replica of {} yourself",
                    container.name(),
                    master.container
                ));
                continue;
            }
            Some(None) => "it is a second master, and loses the writes that the real master lacks",
            Some(follows) if *follows != master.address => "it does not follow the master",
            _ => continue,
        };
        let (replica, master) = (Target::from_observed(container), master.clone());
        plan.add(Task::Follow { replica, master }, why);
    }
    for container in inputs.containers() {
        if container.loaded_state().is_some() && inputs.record.frozen.contains(container.name()) {
            let server = Target::from_observed(container);
            plan.add(Task::Thaw { server }, "the instance's deletion was cancelled");
        }
    }
}

fn deploy(inputs: &PlanInputs<'_>, site: &str, counts: Counts, plan: &mut Plan) {
    let task = |workload| Task::Deploy {
        site: site.to_owned(),
        workload,
    };
    let is_early =
        inputs.record.master.is_none() && !inputs.is_home(site) && inputs.observed.watched_for < HEAD_START;
    let lacks_journal = matches!(
        inputs.observed.journal,
        JournalState::Missing | JournalState::Unavailable(_)
    );
    match inputs.observed.sites.get(site).map(|site| &site.state) {
        None => plan.add_wait_reason(format!("the operator has not polled {site} yet")),
        Some(SiteState::Silent(why)) => plan.add_wait_reason(format!("{site} does not answer: {why}")),
        Some(_) if inputs.changes_role(site) => {
            plan.add_wait_reason(format!("{site} gets {counts} once its present cell is removed"))
        }
        Some(SiteState::Empty) if is_early || lacks_journal => {
            plan.later_deployments
                .push((site.to_owned(), inputs.workload(counts)));
            plan.add_wait_reason(format!("later: {}", task(inputs.workload(counts))))
        }
        Some(SiteState::Empty) => plan.add(
            task(inputs.workload(counts)),
            "the site's cluster has fewer containers than the instance's rule asks for",
        ),
        Some(SiteState::Deployed(deployed)) if deployed.removing => {
            plan.add_wait_reason(format!("{site} is still removing the old containers"))
        }
        Some(SiteState::Deployed(deployed)) => {
            let wanted = inputs.workload(counts.at_least(Counts::of(&deployed.workload)));
            if wanted != deployed.workload {
                let why = "the declaration or the journal's members have changed";
                plan.add(task(wanted), why);
            } else if inputs.record.condemned.contains(site) {
                plan.add(
                    task(wanted),
                    "deploying again cancels an earlier, unconfirmed request to remove these containers",
                );
            }
        }
    }
}

fn restart(inputs: &PlanInputs<'_>, container: &ObservedContainer, plan: &mut Plan) {
    let name = container.name();
    // Count the time only since the site began to answer again, so that a container on a host that was cut off gets time to reconnect.
    let site = inputs.observed.sites.get(&container.site);
    let unchanged_for = container
        .unchanged_for
        .min(site.map_or(Duration::ZERO, |site| site.unchanged_for));
    let is_unique = inputs.observed.has_unique_master() && inputs.record.master_name() == Some(name);
    let may_stop_servers = !inputs.record.has_former_cells(inputs.observed) && !is_unique;
    match (&container.report.status, &container.role) {
        (Status::Running, Role::Master | Role::Replica { .. }) => {}
        _ if may_stop_servers && should_restart_for_settings(inputs, container, unchanged_for) => {
            plan.restart_outdated(container, "it does not work, and has outdated settings")
        }
        (Status::Ended(why), _) => {
            let site = container.site.clone();
            plan.add(Task::Revive { site }, why);
        }
        (Status::Running, Role::Silent(why))
            if may_stop_servers
                && unchanged_for >= inputs.delays.hung_after
                && silence_proves_hang(inputs, container) =>
        {
            let task = restart_task(container, RestartCause::Hung);
            plan.add(task, format!("it hangs: {why}"));
        }
        (Status::Running, Role::Silent(why)) => plan.add_wait_reason(format!("{name} is silent: {why}")),
        (Status::Pending(why), _) | (_, Role::Unready(why)) => {
            plan.add_wait_reason(format!("{name} is not ready: {why}"))
        }
    }
}

/// Whether to restart a broken container because its settings are outdated. A rollout of new settings stops when it finds a broken
/// container. Without this restart, corrected settings would never reach that container.
fn should_restart_for_settings(
    inputs: &PlanInputs<'_>,
    container: &ObservedContainer,
    unchanged_for: Duration,
) -> bool {
    let is_dispensable = match inputs.observed.journal {
        JournalState::Found(_) => true,
        JournalState::Unused => inputs.master.is_some() || !container.is_running(),
        JournalState::Missing | JournalState::Unavailable(_) => false,
    };
    // If the master has the current settings and serves nobody, the earlier settings may be the only ones that work.
    let are_settings_suspect =
        inputs.has_outage() && inputs.master.is_some_and(|master| !master.report.outdated);
    container.report.outdated
        && !are_settings_suspect
        && container.role != Role::Master
        && is_dispensable
        && (container.has_ended() || unchanged_for >= inputs.delays.down_after)
}

/// Whether the container's silence proves that it hangs. A plain server (one without a journal) may be healthy, and silent only because
/// this operator can't reach it. Restarting such a server does harm: the server gets a new run ID, so a failover no longer counts it among
/// the servers that were in sync.
fn silence_proves_hang(inputs: &PlanInputs<'_>, container: &ObservedContainer) -> bool {
    let is_master = inputs.record.master_name() == Some(container.name());
    inputs.record.instance.journal
        || inputs.containers().any(|other| other.probe.is_some())
            && !(is_master && inputs.containers().any(ObservedContainer::is_replica))
}

impl Plan {
    pub(super) fn restart_outdated(&mut self, container: &ObservedContainer, why: &str) {
        self.add(restart_task(container, RestartCause::Outdated), why);
    }
}

fn restart_task(container: &ObservedContainer, cause: RestartCause) -> Task {
    Task::Restart(Restart {
        site: container.site.clone(),
        container: container.name().to_owned(),
        incarnation: container.report.incarnation.clone(),
        cause,
    })
}

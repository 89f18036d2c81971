//! Plans the tasks that create, start and connect containers. None of these tasks removes a working copy of the data.

use super::{Plan, Situation};
use crate::observe::{Journal, Role, Seen, SiteState};
use crate::task::{Cause, Target, Task};
use redoubt_workload::Status;
use std::time::Duration;

/// How long a new instance is deployed only to the master's cluster, so that its first master starts there.
const HEAD_START: Duration = Duration::from_secs(10);

pub(super) fn plan(now: &Situation<'_>, plan: &mut Plan) {
    if let Some(master) = now.master.filter(|_| !now.record.instance.journal) {
        connect(now, &Target::of(master), plan);
    }
    // An instance that was removed from the file may still hold the address. The checks of the declaration can't find that conflict.
    let mut addresses = now.record.instance.server.addresses.iter();
    match addresses.find_map(|address| now.observed.taken.get_key_value(&address.ip)) {
        Some((ip, other)) => plan.wait(format!("instance {other} still has the address {ip}")),
        None => now
            .wanted
            .iter()
            .for_each(|(site, count)| deploy(now, site, *count, plan)),
    }
    for seen in now.observed.containers.iter().filter(|seen| seen.is_reported) {
        restart(now, seen, plan);
    }
}

/// Points the clients and the other plain servers at the master.
fn connect(now: &Situation<'_>, master: &Target, plan: &mut Plan) {
    for (name, site) in &now.observed.sites {
        let route = site
            .deployed()
            .filter(|deployed| !deployed.removing)
            .and_then(|deployed| deployed.route.as_ref());
        if route.is_some_and(|route| *route != master.container) {
            plan.add(
                Task::Route {
                    site: name.clone(),
                    master: master.container.clone(),
                },
                "the master has changed",
            );
        }
    }
    // Compare run IDs and not addresses, because a Pod can inherit the address of another Pod.
    for seen in now
        .observed
        .containers
        .iter()
        .filter(|seen| seen.run_id() != master.run_id.as_ref())
    {
        let why = match seen.loaded().map(|probe| &probe.follows) {
            _ if now.record.strangers.contains(&seen.site) => {
                plan.wait(format!(
                    "{} has data of unknown origin: save it, then make the server a replica of {} yourself",
                    seen.name(),
                    master.container
                ));
                continue;
            }
            Some(None) => "it is a second master, and loses the writes that only it has",
            Some(follows) if *follows != master.address => "it does not follow the master",
            _ => continue,
        };
        plan.add(
            Task::Follow {
                replica: Target::of(seen),
                master: master.clone(),
            },
            why,
        );
    }
    for seen in now
        .observed
        .containers
        .iter()
        .filter(|seen| seen.loaded().is_some() && now.record.frozen.contains(seen.name()))
    {
        plan.add(
            Task::Thaw {
                server: Target::of(seen),
            },
            "the deletion was called off",
        );
    }
}

fn deploy(now: &Situation<'_>, site: &str, count: u32, plan: &mut Plan) {
    let workload = |count| now.record.instance.workload(count, &now.observed.endpoints);
    let task = |workload| Task::Deploy {
        site: site.to_owned(),
        workload,
    };
    let is_early = now.record.master.is_none() && !now.is_home(site) && now.observed.watched < HEAD_START;
    let lacks_journal = matches!(now.observed.journal, Journal::Missing | Journal::Unavailable(_));
    match now.observed.sites.get(site).map(|site| &site.state) {
        None => plan.wait(format!("{site} has not been asked yet")),
        Some(SiteState::Silent(why)) => plan.wait(format!("{site} does not answer: {why}")),
        Some(SiteState::Empty) if is_early || lacks_journal => {
            plan.wait(format!("later: {}", task(workload(count))))
        }
        Some(SiteState::Empty) => plan.add(
            task(workload(count)),
            "its cluster has fewer containers than the rule asks for",
        ),
        Some(SiteState::Has(deployed)) if deployed.removing => {
            plan.wait(format!("{site} is still removing earlier containers"))
        }
        Some(SiteState::Has(deployed)) => {
            let wanted = workload(count.max(deployed.workload.containers));
            if wanted != deployed.workload {
                plan.add(
                    task(wanted),
                    "the declaration or the journal's members have changed",
                );
            } else if now.record.condemned.contains(site) {
                plan.add(task(wanted), "an unanswered removal must not take effect later");
            }
        }
    }
}

fn restart(now: &Situation<'_>, seen: &Seen, plan: &mut Plan) {
    let name = seen.name();
    // Count the time only since the site began to answer again, so that a container on a host that was cut off gets time to reconnect.
    let lasted = now
        .observed
        .sites
        .get(&seen.site)
        .map_or(Duration::ZERO, |site| site.lasted.min(seen.lasted));
    let may_stop_servers = !now.record.has_former_cells(now.observed);
    match (&seen.container.status, &seen.role) {
        (Status::Running, Role::Master | Role::Replica { .. }) => {}
        _ if may_stop_servers && may_mend_by_settings(now, seen, lasted) => plan.add(
            restart_task(seen, Cause::Outdated),
            "it does not work, and has earlier settings",
        ),
        (Status::Ended(why), _) => plan.add(
            Task::Revive {
                site: seen.site.clone(),
            },
            why,
        ),
        (Status::Running, Role::Silent(why))
            if may_stop_servers && lasted >= now.patience.hung && is_silence_proof(now, seen) =>
        {
            plan.add(restart_task(seen, Cause::Hung), format!("it hangs: {why}"));
        }
        (Status::Running, Role::Silent(why)) => plan.wait(format!("{name} is silent: {why}")),
        (Status::Pending(why), _) | (_, Role::Unready(why)) => {
            plan.wait(format!("{name} is not ready: {why}"))
        }
    }
}

/// Whether to restart a broken container because its settings are outdated. A rollout stops at a container that does not work, but
/// corrected settings must still reach that container.
fn may_mend_by_settings(now: &Situation<'_>, seen: &Seen, lasted: Duration) -> bool {
    let is_dispensable = match now.observed.journal {
        Journal::Found { .. } => true,
        Journal::Unused => now.master.is_some() || !seen.is_running(),
        Journal::Missing | Journal::Unavailable(_) => false,
    };
    seen.container.outdated
        && seen.role != Role::Master
        && is_dispensable
        && (seen.has_ended() || lasted >= now.patience.down)
}

/// Whether the container's silence proves that it hangs. A silent plain server may be healthy, and only unreachable from this operator. If
/// the operator restarted such a server, it could not promote the server again.
fn is_silence_proof(now: &Situation<'_>, seen: &Seen) -> bool {
    let all = || now.observed.containers.iter();
    let is_master = now
        .record
        .master
        .as_ref()
        .is_some_and(|master| master.container == seen.name());
    now.record.instance.journal
        || all().any(|other| other.probe.is_some()) && !(is_master && all().any(Seen::is_replica))
}

pub(super) fn restart_task(seen: &Seen, cause: Cause) -> Task {
    Task::Restart {
        site: seen.site.clone(),
        container: seen.name().to_owned(),
        incarnation: seen.container.incarnation.clone(),
        cause,
    }
}

//! Plans the changes to a serving instance that no failure forces: moving the master, applying settings and removing surplus containers.

use super::deletion::remove_from;
use super::failover::preference;
use super::repair::restart_task;
use super::{Plan, Situation};
use crate::observe::{Journal, Seen};
use crate::task::{Cause, Target, Task};
use redoubt_workload::ANSWER_LIFE;
use std::time::Duration;

pub(super) fn plan(now: &Situation<'_>, plan: &mut Plan) {
    for seen in now.observed.containers.iter().filter(|seen| seen.is_reported) {
        if let Some(problem) = &seen.container.address_problem {
            plan.wait(format!("{} can't hold the virtual IP {problem}", seen.name()));
        }
    }
    let Some(master) = now.master else { return };
    let is_unready = |seen: &&Seen| seen.is_running() && seen.is_replica() && seen.container.is_unready;
    for seen in now.observed.containers.iter().filter(is_unready) {
        plan.wait(format!(
            "{} is not ready: its Pod fails the readiness probe",
            seen.name()
        ));
    }
    let is_working = |seen: &&Seen| seen.is_running() && (seen.is_replica() || now.is_master(seen));
    let staying: Vec<_> = now
        .observed
        .containers
        .iter()
        .filter(|seen| now.is_wanted(seen))
        .filter(is_working)
        .collect();
    let all_work = plan
        .tasks
        .iter()
        .all(|(task, _)| !matches!(task, Task::Deploy { .. }))
        && staying.len() == now.record.instance.containers.values().sum::<u32>() as usize;
    let (unready, standbys): (Vec<&Seen>, Vec<&Seen>) = staying
        .into_iter()
        .filter(|seen| seen.is_replica())
        .partition(is_unready);
    let is_complete = all_work && unready.is_empty();
    let outdated = standbys.iter().find(|seen| seen.container.outdated);
    // Just after a restart, a report that a replica is healthy may still come from its previous process.
    let is_steady = standbys
        .iter()
        .chain(&unready)
        .all(|seen| seen.lasted >= ANSWER_LIFE);
    let is_masters_turn = is_complete && is_steady && outdated.is_none() && master.container.outdated;

    move_master(now, master, &standbys, is_masters_turn, plan);
    if !is_complete {
        if all_work && is_steady {
            restart_unready(now, &unready, plan);
        }
        return;
    }
    if let Some(seen) = outdated
        .or(Some(&master).filter(|master| master.container.outdated))
        .filter(|_| !is_steady)
    {
        plan.wait(format!(
            "{} has earlier settings, and is restarted once the replicas have been well for a moment",
            seen.name()
        ));
    } else if let Some(seen) = outdated {
        plan.add(restart_task(seen, Cause::Outdated), "it has earlier settings");
    } else if is_masters_turn && standbys.is_empty() {
        plan.add(
            restart_task(master, Cause::Outdated),
            "it has earlier settings, and no replica could take over",
        );
    }
    if now.is_wanted(master) {
        remove_surplus(now, plan);
    }
}

/// Restarts an unready standby that has outdated settings, since those settings may be why it never gets ready. This is safe, because the
/// journal has all of the standby's data. If a standby has the new settings and is still unready, no further standby is restarted.
fn restart_unready(now: &Situation<'_>, unready: &[&Seen], plan: &mut Plan) {
    let may_restart = matches!(now.observed.journal, Journal::Found { .. })
        && unready.iter().all(|seen| seen.container.outdated);
    if let Some(seen) = unready.first().filter(|_| may_restart) {
        plan.add(
            restart_task(seen, Cause::Outdated),
            "it is not ready, and has earlier settings",
        );
    }
}

fn move_master(now: &Situation<'_>, master: &Seen, standbys: &[&Seen], is_outdated: bool, plan: &mut Plan) {
    let (name, instance) = (master.name(), &now.record.instance);
    let site = now.observed.sites.get(&master.site);
    let lacks_agent = site.is_some_and(|site| site.is_silent() && site.lasted >= now.patience.down);
    let lacks_address = master.container.address_problem.is_some() && master.lasted >= now.patience.down;
    let mut candidates = standbys.to_vec();
    candidates.retain(|seen| seen.container.address_problem.is_none());
    candidates.retain(|seen| {
        !now.record.condemned.contains(&seen.site) && seen.probe.as_ref().is_none_or(|probe| !probe.is_saving)
    });
    let why = if !now.is_wanted(master) {
        format!("the master {name} is to be removed")
    } else if lacks_agent && !master.container.leaves_addresses && !instance.server.addresses.is_empty() {
        format!("the agent of the master {name} does not answer, and the virtual IP needs one")
    } else if lacks_address {
        format!("the master {name} can't hold the virtual IP")
    } else if is_outdated {
        format!("the master {name} has earlier settings")
    } else if !now.is_home(&master.site) && now.patience.failback < Duration::MAX {
        let has_been_well = |seen: &Seen| {
            let site = now.observed.sites.get(&seen.site);
            site.is_some_and(|site| site.lasted.min(seen.lasted) >= now.patience.failback)
        };
        candidates.retain(|seen| now.is_home(&seen.site) && !seen.container.outdated && has_been_well(seen));
        format!("the master belongs in {}", instance.home)
    } else {
        return;
    };
    match candidates.into_iter().max_by_key(|seen| preference(now, seen)) {
        Some(to) => plan.add(
            Task::Handover {
                from: Target::of(master),
                to: Target::of(to),
            },
            why,
        ),
        None => plan.wait(format!(
            "{why}, and moves once a replica has been well for long enough"
        )),
    }
}

fn remove_surplus(now: &Situation<'_>, plan: &mut Plan) {
    const WHY: &str = "the instance has enough containers without them";
    for (name, site) in &now.observed.sites {
        match (now.wanted.get(name.as_str()), site.deployed()) {
            (None, _) => remove_from(now, name, site, WHY, plan),
            (Some(count), Some(deployed)) if deployed.workload.containers > *count => {
                let workload = now.record.instance.workload(*count, &now.observed.endpoints);
                plan.add(
                    Task::Shrink {
                        site: name.clone(),
                        workload,
                    },
                    "it has more than the rule asks for",
                );
            }
            _ => {}
        }
    }
}

//! Decides that a master has failed, and chooses its successor.

use super::inputs::{Plan, PlanInputs};
use crate::observed::{FoundJournal, JournalState, ObservedContainer, ObservedSite, Role, ServerState};
use crate::task::{Target, Task};
use std::cmp::Reverse;

/// The successor and the reason for the failover, or else the reason to wait.
type SuccessorChoice<'a> = Result<(&'a ObservedContainer, String), String>;

pub(super) fn plan(inputs: &PlanInputs<'_>, plan: &mut Plan) {
    let from = inputs.record.master.as_ref();
    let choice = match (&inputs.observed.journal, from) {
        _ if inputs.has_needed_master() => return,
        (JournalState::Missing | JournalState::Unavailable(_), _) => return,
        (JournalState::Found(journal), _) => choose_among_cells(inputs, journal),
        (JournalState::Unused, Some(from)) => choose_among_servers(inputs, from),
        (JournalState::Unused, None) => server_with_most_keys(inputs)
            .map(|container| (container, "the instance has no master yet".to_owned())),
    };
    match choice {
        Ok((to, why)) if !inputs.record.instance.journal && inputs.record.condemned.contains(&to.site) => {
            let why = format!("{why}; the removal of {} must be cancelled first", to.name());
            let site = inputs.observed.sites.get(&to.site);
            match site.and_then(ObservedSite::deployed) {
                Some(deployed) => {
                    let (site, workload) = (to.site.clone(), deployed.workload.clone());
                    plan.add(Task::Deploy { site, workload }, why);
                }
                None => plan.add_wait_reason(why),
            }
        }
        Ok((to, why)) => {
            let (from, to) = (from.cloned(), Target::from_observed(to));
            plan.add(Task::Failover { from, to }, why);
        }
        Err(why) => plan.add_wait_reason(why),
    }
}

/// Chooses the successor among cells (servers that each have a proxy and use the journal). A standby cell takes over from a failed master
/// by itself, usually before the operator notices the failure. If a cell already serves as master, that cell is chosen, because another
/// choice would interrupt the clients again.
fn choose_among_cells<'a>(inputs: &PlanInputs<'a>, journal: &FoundJournal) -> SuccessorChoice<'a> {
    let (writer, released_by) = (journal.writer.as_deref(), journal.released_by.as_deref());
    let find = |name| {
        let cell = inputs.observed.container(name);
        cell.ok_or(format!(
            "the cell {name} serves, but no declared host or cluster reports that cell"
        ))
    };
    let serving = writer.map(find).transpose()?;
    let from = inputs.record.master_name().ok_or("no cell serves yet")?;
    if writer == Some(from) {
        return Err(format!(
            "the master {from} holds the lease, but its server does not answer"
        ));
    }
    // In the middle of a handover no cell serves, and the old master looks silent, because its server is not yet a replica of its replay.
    // Only the released lease shows that the master has not failed.
    let reason = |otherwise| match released_by == Some(from) {
        true => format!("the master {from} has given its lease back: it has handed over, or has stopped"),
        false => format!("the master {from} {otherwise}"),
    };
    if let Some(serving) = serving {
        return Ok((serving, reason("has lost its lease")));
    }
    let old = inputs.observed.container(from);
    if old.is_some_and(|old| !old.has_ended() && !matches!(old.role, Role::Silent(_))) {
        return Err(format!(
            "the master {from} has lost the writer's lease, and no cell serves yet"
        ));
    }
    let standbys = inputs.containers().filter_map(|container| match container.role {
        Role::Replica { offset } if container.name() != from => Some((container, offset)),
        _ => None,
    });
    let best = standbys.max_by_key(|(container, offset)| (*offset, preference(inputs, container)));
    let why = reason("has failed");
    best.map(|(container, _)| (container, why.clone()))
        .ok_or(format!("{why}, and no standby is ready"))
}

fn choose_among_servers<'a>(inputs: &PlanInputs<'a>, from: &Target) -> SuccessorChoice<'a> {
    let name = &from.container;
    let old = inputs.observed.container(name);
    let why = match old.map(|old| (old, &old.role)) {
        None => format!("the master {name} is gone"),
        Some((old, _)) if old.probe.is_some() => format!("the master {name} was restarted or demoted"),
        Some((old, Role::Silent(_))) if old.has_ended() => format!("the master {name} has ended"),
        Some((_, Role::Silent(_))) if inputs.containers().any(ObservedContainer::is_replica) => {
            return Err(format!(
                "the master {name} does not answer the operator, but its replicas still receive its data"
            ));
        }
        Some((old, Role::Silent(_))) if old.unchanged_for >= inputs.delays.down_after => {
            format!("the master {name} does not answer")
        }
        Some(_) => {
            return Err(format!(
                "the operator can't tell yet whether the master {name} serves or has failed"
            ));
        }
    };
    // A handover may have succeeded although its reply was lost. The old master is then a replica of its successor.
    let followed = old
        .and_then(ObservedContainer::loaded_state)
        .filter(|old| old.hears_master)
        .and_then(|old| old.master_address.as_ref());
    let is_successor = |container: &&ObservedContainer| {
        container.role == Role::Master && container.report.address.as_ref() == followed
    };
    if let Some(container) = inputs.containers().find(is_successor) {
        return Ok((container, format!("the master {name} has handed over")));
    }
    // Wait briefly for a replica that has only just stopped replying, because it may have the highest offset.
    let is_late = |container: &&ObservedContainer| {
        container.probe.is_none()
            && !container.has_ended()
            && container.unchanged_for < inputs.delays.down_after
    };
    let was_in_sync = |container: &&ObservedContainer| inputs.record.in_sync.contains_key(container.name());
    if let Some(late) = inputs.containers().filter(is_late).find(was_in_sync) {
        return Err(format!("{why}; waiting for {} to answer", late.name()));
    }
    // Offsets are comparable only among the processes that shared the master's history.
    let in_sync = loaded_servers(inputs).filter(|(container, _)| {
        container.run_id() == inputs.record.in_sync.get(container.name())
            || container.run_id() == from.run_id.as_ref()
    });
    let best = in_sync.max_by_key(|(container, probe)| {
        let is_master = probe.master_address.is_none();
        (probe.offset, is_master, preference(inputs, container))
    });
    if let Some((container, _)) = best {
        let why = format!("{why}, and no replica is ahead of {}", container.name());
        return Ok((container, why));
    }
    let old = old.filter(|old| inputs.observed.sites.contains_key(&old.site));
    match old.map(|old| (old, old.loaded_state())) {
        Some((old, Some(probe))) if probe.keys > 0 => Ok((old, format!("{why}, and no replica was in sync"))),
        Some((_, None)) => Err(format!(
            "{why}, and no replica was in sync: bring the master back, or give up its data by removing its host \
             from the declaration"
        )),
        _ => server_with_most_keys(inputs).map(|container| {
            let name = container.name();
            let why = format!("{why}, its data is lost, and {name} has the most keys");
            (container, why)
        }),
    }
}

/// Returns the master with the most keys, if any master has keys, even if a replica has more. Otherwise returns the server with the most
/// keys. If the instance holds data and a site or a server has not replied yet, returns a reason to wait instead.
fn server_with_most_keys<'a>(inputs: &PlanInputs<'a>) -> Result<&'a ObservedContainer, String> {
    let is_silent = |site: &&String| !inputs.observed.answers(site);
    let silent_sites = inputs.record.sites.iter().filter(is_silent).map(String::as_str);
    let silent_servers = inputs
        .containers()
        .filter(|container| container.is_reported && container.loaded_state().is_none());
    let mut silent = silent_sites.chain(silent_servers.map(ObservedContainer::name));
    if let Some(name) = silent.next().filter(|_| inputs.record.holds_data) {
        return Err(format!(
            "there is no master, and the operator chooses none until {name} reports how many keys it has"
        ));
    }
    let best = loaded_servers(inputs).max_by_key(|(container, probe)| {
        let is_master_with_data = probe.keys > 0 && probe.master_address.is_none();
        (is_master_with_data, probe.keys, preference(inputs, container))
    });
    best.map(|(container, _)| container)
        .ok_or_else(|| "no master can be chosen, because no server answers yet".to_owned())
}

fn loaded_servers<'a>(
    inputs: &PlanInputs<'a>,
) -> impl Iterator<Item = (&'a ObservedContainer, &'a ServerState)> + use<'a> {
    inputs
        .containers()
        .filter_map(|container| Some((container, container.loaded_state()?)))
}

/// Ranks containers that hold the same data. The container with the greatest value is the best master.
pub(super) fn preference<'a>(
    inputs: &PlanInputs<'_>,
    container: &'a ObservedContainer,
) -> impl Ord + use<'a> {
    (
        container.is_running(),
        container.report.address_problem.is_none(),
        inputs.is_wanted(container),
        !container.report.outdated,
        inputs.is_home(&container.site),
        Reverse(container.name()),
    )
}

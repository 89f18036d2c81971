//! Decides that a master has failed, and chooses its successor.

use super::{Plan, Situation};
use crate::observe::{Journal, Probe, Role, Seen, SeenSite};
use crate::task::{Target, Task};
use std::cmp::Reverse;

/// The successor and the reason for the failover, or else the reason to wait.
type Choice<'a> = Result<(&'a Seen, String), String>;

pub(super) fn plan(now: &Situation<'_>, plan: &mut Plan) {
    let from = now.record.master.as_ref();
    let choice = match (&now.observed.journal, from) {
        _ if now.master.is_some() => return,
        (Journal::Missing | Journal::Unavailable(_), _) => return,
        (
            Journal::Found {
                writer, released_by, ..
            },
            _,
        ) => among_cells(now, writer.as_deref(), released_by.as_ref()),
        (Journal::Unused, Some(from)) => among_servers(now, from),
        (Journal::Unused, None) => {
            fullest(now).map(|seen| (seen, "the instance has no master yet".to_owned()))
        }
    };
    match choice {
        Ok((to, why)) if !now.record.instance.journal && now.record.condemned.contains(&to.site) => {
            let why = format!("{why}; the removal of {} must be called off first", to.name());
            match now.observed.sites.get(&to.site).and_then(SeenSite::deployed) {
                Some(deployed) => plan.add(
                    Task::Deploy {
                        site: to.site.clone(),
                        workload: deployed.workload.clone(),
                    },
                    why,
                ),
                None => plan.wait(why),
            }
        }
        Ok((to, why)) => plan.add(
            Task::Failover {
                from: from.cloned(),
                to: Target::of(to),
            },
            why,
        ),
        Err(why) => plan.wait(why),
    }
}

/// Chooses the successor among cells. Cells take over by themselves, usually before the operator notices. If a cell already serves, that
/// cell is chosen, because another choice would interrupt the clients again.
fn among_cells<'a>(now: &Situation<'a>, writer: Option<&str>, released_by: Option<&String>) -> Choice<'a> {
    let serving = writer
        .map(|name| {
            now.observed
                .container(name)
                .ok_or(format!("the cell {name} serves, and no site reports it"))
        })
        .transpose()?;
    let from = &now.record.master.as_ref().ok_or("no cell serves yet")?.container;
    if writer == Some(from.as_str()) {
        return Err(format!(
            "the master {from} holds the lease, but its server does not answer"
        ));
    }
    if let Some(serving) = serving {
        let why = match released_by == Some(from) {
            true => format!("the master {from} has given its lease back: it has handed over, or has stopped"),
            false => format!("the master {from} has lost its lease"),
        };
        return Ok((serving, why));
    }
    if now
        .observed
        .container(from)
        .is_some_and(|old| !old.has_ended() && !matches!(old.role, Role::Silent(_)))
    {
        return Err(format!("the master {from} has no lease"));
    }
    let standbys = now.observed.containers.iter().filter_map(|seen| match seen.role {
        Role::Replica { offset } if seen.name() != from => Some((seen, offset)),
        _ => None,
    });
    let best = standbys.max_by_key(|(seen, offset)| (*offset, preference(now, seen)));
    let why = format!("the master {from} has failed");
    best.map(|(seen, _)| (seen, why.clone()))
        .ok_or(format!("{why}, and no standby is ready"))
}

fn among_servers<'a>(now: &Situation<'a>, from: &Target) -> Choice<'a> {
    let name = &from.container;
    let old = now.observed.container(name);
    let why = match old.map(|old| (old, &old.role)) {
        None => format!("the master {name} is gone"),
        Some((old, _)) if old.probe.is_some() => format!("the master {name} was restarted or demoted"),
        Some((old, Role::Silent(_))) if old.has_ended() => format!("the master {name} has ended"),
        Some((_, Role::Silent(_))) if now.observed.containers.iter().any(Seen::is_replica) => {
            return Err(format!(
                "the master {name} does not answer, but its replicas hear it"
            ));
        }
        Some((old, Role::Silent(_))) if old.lasted >= now.patience.down => {
            format!("the master {name} does not answer")
        }
        Some(_) => return Err(format!("the master {name} is not seen to serve")),
    };
    // A handover may have succeeded although its reply was lost. The old master then follows its successor.
    let followed = old
        .and_then(Seen::loaded)
        .filter(|old| old.hears_master)
        .and_then(|old| old.follows.as_ref());
    let is_successor =
        |seen: &&Seen| seen.role == Role::Master && seen.container.address.as_ref() == followed;
    if let Some(seen) = now.observed.containers.iter().find(is_successor) {
        return Ok((seen, format!("the master {name} has handed over")));
    }
    // Wait briefly for a replica that has only just stopped replying, because it may have the highest offset.
    let is_late = |seen: &&Seen| seen.probe.is_none() && !seen.has_ended() && seen.lasted < now.patience.down;
    if let Some(late) = now
        .observed
        .containers
        .iter()
        .filter(is_late)
        .find(|seen| now.record.in_sync.contains_key(seen.name()))
    {
        return Err(format!("{why}; waiting for {} to answer", late.name()));
    }
    // Offsets are comparable only among the processes that shared the master's history.
    let in_sync = answering(now).filter(|(seen, _)| {
        seen.run_id() == now.record.in_sync.get(seen.name()) || seen.run_id() == from.run_id.as_ref()
    });
    let best =
        in_sync.max_by_key(|(seen, probe)| (probe.offset, probe.follows.is_none(), preference(now, seen)));
    if let Some((seen, _)) = best {
        return Ok((seen, format!("{why}, and no replica is ahead of {}", seen.name())));
    }
    match old
        .filter(|old| now.observed.sites.contains_key(&old.site))
        .map(|old| (old, old.loaded()))
    {
        Some((old, Some(probe))) if probe.keys > 0 => Ok((old, format!("{why}, and no replica was in sync"))),
        Some((_, None)) => Err(format!(
            "{why}, and no replica was in sync: bring it back, or give up its data by removing its host from the declaration"
        )),
        _ => fullest(now).map(|seen| {
            (
                seen,
                format!("{why}, its data is lost, and {} has the most keys", seen.name()),
            )
        }),
    }
}

/// Returns the server with the most keys, once every server that may have data has replied.
fn fullest<'a>(now: &Situation<'a>) -> Result<&'a Seen, String> {
    let observed = now.observed;
    let silent_sites = now
        .record
        .sites
        .iter()
        .filter(|site| observed.sites.get(*site).is_none_or(|site| site.is_silent()));
    let silent_servers = observed
        .containers
        .iter()
        .filter(|seen| seen.is_reported && seen.loaded().is_none());
    let mut silent = silent_sites
        .map(String::as_str)
        .chain(silent_servers.map(Seen::name));
    if let Some(name) = silent.next().filter(|_| now.record.holds_data) {
        return Err(format!(
            "there is no master, and {name} does not say what data it has"
        ));
    }
    let best = answering(now).max_by_key(|(seen, probe)| {
        (
            probe.keys > 0 && probe.follows.is_none(),
            probe.keys,
            preference(now, seen),
        )
    });
    best.map(|(seen, _)| seen)
        .ok_or_else(|| "no server answers yet".to_owned())
}

fn answering<'a>(now: &Situation<'a>) -> impl Iterator<Item = (&'a Seen, &'a Probe)> + use<'a> {
    now.observed
        .containers
        .iter()
        .filter_map(|seen| Some((seen, seen.loaded()?)))
}

/// Ranks containers that hold the same data. The container with the greatest value is the best master.
pub(super) fn preference<'a>(now: &Situation<'_>, seen: &'a Seen) -> impl Ord + use<'a> {
    (
        seen.is_running(),
        seen.container.address_problem.is_none(),
        now.is_wanted(seen),
        !seen.container.outdated,
        now.is_home(&seen.site),
        Reverse(seen.name()),
    )
}

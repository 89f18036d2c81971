//! Shows how far an upgrade of the servers has come, and names its next step.
//!
//! The order is: a mirror's cells, the standbys, a handover, and the former master. Only the handover is one-way.

use crate::{Facts, Kind, Problem};
use redoubt_client::{Cell, NodeStatus, Writer};
use redoubt_resp::compatibility::{ServerCapabilities, is_older, misread_values};
use redoubt_types::{Base, RegionRole};

/// Leaves out the capabilities that follow the version in a cell's description of its server.
pub fn product_and_version(server: &str) -> &str {
    server.split(',').next().unwrap_or_default()
}

/// Whether `new` can follow `old`, but not the reverse.
fn is_upgrade(old: &str, new: &str) -> bool {
    is_older(old, new) && !is_older(new, old)
}

/// Whether the last master's server is an upgrade of this cell's server.
pub(crate) fn awaits_upgrade(cell: &Cell, writer: &Writer) -> bool {
    let master = writer.session.as_ref();
    master.is_some_and(|master| is_upgrade(&cell.server, &master.server))
}

/// Returns the state of an upgrade. `cells` are the running cells.
pub(crate) fn progress(
    facts: &Facts<'_>,
    leader: &NodeStatus,
    writer: &Writer,
    cells: &[&Cell],
) -> Option<Problem> {
    let (master, region) = (&writer.session.as_ref()?.server, leader.vitals.region.as_ref());
    let is_source = region.is_none_or(|it| it.own.role == RegionRole::Source);
    let is_read_replica = |cell: &Cell| cell.details.is_read_replica;
    let others = cells
        .iter()
        .copied()
        .filter(|cell| !is_source || writer.holder != Some(cell.holder));
    let (newer, pending): (Vec<_>, Vec<_>) = others.partition(|cell| is_upgrade(master, &cell.server));
    let (old, all) = (product_and_version(master), cells.len());
    // A read replica may stay newer for ever, because it never takes over.
    let Some(new) = newer.iter().find(|cell| !is_read_replica(cell)) else {
        let older = Vec::from_iter(pending.into_iter().filter(|cell| awaits_upgrade(cell, writer)));
        let (next, done) = (older.first()?, all - older.len());
        let message = format!(
            "The servers' upgrade to {old} has reached {done} of {all} cells, and a newer server has served. These cells can't take over \
             with their older servers: {}.",
            names(&older)
        );
        return Some(Problem::new(Kind::VersionsDiffer, message, upgrade_next(next)));
    };
    let fault = newer
        .iter()
        .filter(|cell| !is_read_replica(cell))
        .find_map(|cell| misread_values(master, &cell.server));
    let mut message = format!(
        "The servers' upgrade to {} has reached {} of {all} cells: {}. The {} still runs {old}.",
        product_and_version(&new.server),
        newer.len(),
        names(&newer),
        if is_source { "master" } else { "source" },
    );
    let mirror = region.filter(|_| is_source).and_then(|it| it.answering_remote());
    let mut remedy = match pending.first() {
        _ if mirror.is_some_and(|it| it.fit_cells > 0 && it.newer_server.is_none()) => {
            "Upgrade the servers of the mirror's cells next.".to_owned()
        }
        Some(next) => upgrade_next(next),
        None if !is_source => "Upgrade the source's servers next.".to_owned(),
        None => format!(
            "Run {}, and then upgrade the server of cell {}. That handover is one-way.",
            facts.command(match fault {
                Some(_) => "failover --accept-newer-server",
                None => "failover",
            }),
            writer.holder_name
        ),
    };
    if let Some(fault) = fault {
        message += &format!(" {fault}.");
        remedy = format!("Upgrade to that release instead, unless your data has no such value. {remedy}");
    }
    if refused_base(master, leader).is_none() {
        remedy += &format!(
            " Until a newer server has served, you can also delete its RDB file, and go back to {old}."
        );
    }
    Some(Problem::new(Kind::VersionsDiffer, message, remedy))
}

fn upgrade_next(cell: &Cell) -> String {
    format!(
        "Upgrade the server of cell {} next (docs/run/upgrade-server.md).",
        cell.name
    )
}

fn names(cells: &[&Cell]) -> String {
    let mut names = Vec::from_iter(cells.iter().map(|cell| cell.name.as_str()));
    names.sort_unstable();
    names.join(", ")
}

/// Returns the journal's base, if `server` can't load it.
fn refused_base<'a>(server: &str, leader: &'a NodeStatus) -> Option<&'a Base> {
    let base = leader.description.as_ref()?.base.as_ref()?;
    ServerCapabilities::parse(server)?
        .refuses_rdb(base.rdb_version)
        .then_some(base)
}

/// If a disk is short, a newer standby may write a base before it has served. An older server then works only until its next full sync (H24).
pub(crate) fn unloadable_base(cell: &Cell, leader: &NodeStatus, writer: &Writer) -> Option<Problem> {
    // A server that is older than the master can't take over anyway.
    refused_base(&writer.session.as_ref()?.server, leader)?;
    refused_base(&cell.server, leader).map(|base| {
        let (name, old, new) = (&cell.name, product_and_version(&cell.server), base.written_by());
        let message = format!("Cell {name} runs {old}, which can't load the base that {new} has written.");
        Problem::new(
            Kind::VersionsDiffer,
            message,
            format!("Restart that cell's server as {new}."),
        )
    })
}

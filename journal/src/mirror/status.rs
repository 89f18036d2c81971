//! Reports a pair of regions, in responses and in the metrics.

use super::cells;
use crate::open_copy::OpenCopy;
use crate::raft::disk_state::Condition;
use redoubt_env::blocking::lock;
use redoubt_metrics::Page;
use redoubt_resp::compatibility::ServerCapabilities;
use redoubt_types::{RegionMaster, RegionRole, RegionStatus};

/// Returns this node's knowledge of both journals.
pub(crate) fn of(open: &OpenCopy) -> RegionStatus {
    let (is_leader, now) = (open.copy.consensus.is_leader(), open.copy.env().now());
    let has_space = open.copy.usage().admits_data().is_ok() && open.copy.condition() != Condition::Full;
    let is_new_leader = open.is_new_leader();
    let state = open.copy.state();
    let mut status = lock(&open.copy.consensus.link).status(&state.admission, now);
    if !is_leader {
        return status;
    }
    open.cells.forget_before_rejoin(status.own.rejoins);
    status.own.is_new_leader = is_new_leader;
    status.own.sentinels = open.cells.sentinels(now);
    status.own.master_name_crcs = open.cells.master_name_crcs(now);
    let (servers, last) = (open.cells.fit_servers(now), state.admission.session());
    status.own.newer_server = last.and_then(|last| newer_server(&servers, &last.server));
    if has_space {
        status.own.fit_cells = servers.len() as u32;
    }
    if let Some(((writer, _), session)) = state.serving_writer(now).zip(last)
        && let Some(cell) = open.cells.serving_report(writer.holder, now)
    {
        status.own.master = Some(RegionMaster::new(
            writer.epoch,
            session.run_id,
            cell.address,
            cell.tls_address,
        ));
    }
    status
}

/// Returns one of `servers` from which the server `last` could not take over.
fn newer_server(servers: &[String], last: &str) -> Option<String> {
    let last = ServerCapabilities::parse(last)?;
    let mut servers = servers.iter().filter_map(|it| ServerCapabilities::parse(it));
    Some(servers.find(|it| last.passes_over(it).is_some())?.to_string())
}

/// Like [`of`], but returns `None` for a journal that was never paired. A journal with a twin is joining, without a partner.
pub(crate) fn if_used(open: &OpenCopy) -> Option<RegionStatus> {
    let record = open.copy.state().admission.region().clone();
    let mut twinned = RegionStatus::default();
    {
        let link = lock(&open.copy.consensus.link);
        twinned.own.role = link.role_for_clients(&record);
        twinned.remote_endpoints.clone_from(&link.endpoints);
    }
    match twinned.own.role == record.role {
        true => record.is_used().then(|| of(open)),
        false => Some(twinned),
    }
}

/// Like [`if_used`], but returns `None` for a source without a mirror. It also compares both regions' cells.
pub(crate) fn if_paired(open: &OpenCopy) -> Option<RegionStatus> {
    let mut status =
        if_used(open).filter(|it| it.own.partner.is_some() || it.own.role != RegionRole::Source)?;
    status.setting_difference = setting_difference(open, &status);
    Some(status)
}

/// Like [`of`], but only for a source without a mirror whose former partner takes writes too.
pub(crate) fn if_split(open: &OpenCopy) -> Option<RegionStatus> {
    let (record, now) = (
        open.copy.state().admission.region().clone(),
        open.copy.env().now(),
    );
    let is_split = record.partner.is_none() && lock(&open.copy.consensus.link).rival(&record, now).is_some();
    is_split.then(|| of(open))
}

fn setting_difference(open: &OpenCopy, status: &RegionStatus) -> Option<String> {
    let remote = status.answering_remote().filter(|it| it.partner.is_some())?;
    let reading = lock(&open.copy.consensus.link).last.clone()?;
    let (own, other) = (open.cells.for_regions(open.copy.env().now()), &reading.cells);
    match (status.own.role, remote.role) {
        (RegionRole::Source, RegionRole::Mirror) => cells::current_difference(&own, other),
        (RegionRole::Mirror, RegionRole::Source) => cells::current_difference(other, &own),
        _ => None,
    }
}

pub(crate) fn add_metrics(page: &mut Page, open: &OpenCopy) {
    let Some(status) = if_paired(open) else { return };
    let roles = Vec::from_iter(RegionRole::ALL.iter().map(|role| role.name()));
    let help = "The journal's role in its pair of regions: 1 for the current role, 0 for the others";
    page.state("region_role", help, "role", &roles, status.own.role.name());
    page.gauge(
        "remote_silence_seconds",
        "Time since the other region last answered this node",
        status.silence,
    );
    if open.copy.consensus.is_leader() {
        // A mirror that has never caught up lags by at least the time for which this node has watched it.
        let watched = lock(&open.copy.consensus.link).age(open.copy.env().now());
        let help =
            "Age of the newest moment up to which the mirror is known to have every write (leader only)";
        page.gauge("mirror_lag_seconds", help, status.lag().unwrap_or(watched));
        page.gauge_if(
            "mirror_lag_bytes",
            "Bytes that the mirror is not known to have (leader only)",
            status.lag_bytes(),
        );
    }
}

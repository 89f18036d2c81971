//! Checks that the mirror's cells could serve as the source's master does (R14).
//!
//! The journal copies only the users and parameters that a client has changed. The others come from each server's configuration. A smaller
//! `maxmemory` there would evict keys after a switch, and the stream would carry those deletions to the former source.

use crate::admission::Admission;
use crate::region_link::Reading;
use redoubt_client::{Client, leader_among};
use redoubt_resp::configuration::Difference;
use redoubt_types::warning::fit;
use redoubt_types::{RegionCell, RegionCells};
use std::time::Duration;

/// The age at which a cell's report is outdated.
const REPORT_AGE_MAX: Duration = Duration::from_secs(2);

/// Checks the cells before a switch from the source `own`, whose cells are `source`.
pub(super) fn check_switch(own: &Admission, source: &RegionCells, mirror: &Reading) -> Result<(), String> {
    // A journal that no cell has served needs none.
    let (Some(session), Some(writer)) = (own.session(), own.writer()) else {
        return Ok(());
    };
    let running = mirror.cells.as_ref().map_or(&[][..], |cells| &cells.running);
    // A source that has not begun to serve may switch back. The former master is unfit until it has a successor.
    let has_served = own.has_own_writer() && session.epoch == writer.epoch;
    let is_undo = writer.released && !has_served && running.iter().any(|cell| !cell.server.is_empty());
    if mirror.state.fit_cells == 0 && !is_undo {
        let cause = match running.iter().any(|cell| cell.is_fit) {
            true => "the mirror's journal is full, or one of its cells runs an earlier release",
            false => "no cell of the mirror can take over",
        };
        return Err(format!("{cause}: see `redoubt health` in that region"));
    }
    // Only reported settings are compared. A cell reports none while users keep changing, and a switch can't wait for a pause.
    let Some(master) = source.master.as_ref().filter(|_| own.has_own_writer()) else {
        return Ok(());
    };
    let mut known = running
        .iter()
        .filter(|cell| cell.is_fit && !cell.settings.is_empty());
    match known.find_map(|cell| difference(master, cell)) {
        Some(difference) => Err(format!("{difference}. `redoubt health` names the remedy")),
        None => Ok(()),
    }
}

/// Describes the first fit cell of the mirror that differs from the source's master. It ignores settings that may have changed since.
pub(super) fn current_difference(source: &RegionCells, mirror: &RegionCells) -> Option<String> {
    let master = source.master.as_ref().filter(|master| master.is_current)?;
    let mut cells = mirror
        .running
        .iter()
        .filter(|cell| cell.is_fit && cell.is_current);
    cells.find_map(|cell| difference(master, cell))
}

fn difference(master: &RegionCell, cell: &RegionCell) -> Option<String> {
    // Users change often, and each version of a server prints their rules in its own way.
    let has_comparable_users = master.is_current && cell.is_current && master.server == cell.server;
    let differing = |setting: &String| {
        let (name, value) = setting.split_once('=')?;
        let mut wanted = master.settings.iter().filter_map(|it| it.split_once('='));
        let (_, wanted) = wanted.find(|it| it.0 == name && it.1 != value)?;
        match name {
            "users" => has_comparable_users.then(|| "other users or passwords".to_owned()),
            _ => Some(format!("`{name} {value}` instead of `{name} {wanted}`")),
        }
    };
    let parameters = cell.settings.iter().filter(|it| !Difference::covers(it));
    let mut found = Vec::from_iter(parameters.filter_map(differing));
    let lines = Difference::of(&master.settings, &cell.settings);
    let missing = lines.missing.iter().chain(&lines.unconfirmed);
    found.extend(missing.map(|line| format!("no line `{line}`")));
    found.extend(lines.extra.iter().map(|line| format!("the line `{line}`")));
    let text = format!(
        "cell {} of the mirror differs from the source's master: it has {}",
        cell.name,
        found.join(", ")
    );
    (!found.is_empty()).then(|| fit(&text))
}

/// Takes the running cells from the status of a mirror whose readings lack them.
pub(super) async fn of_earlier_release(mirror: &Client) -> RegionCells {
    let (responses, mut cells) = (mirror.status().await, RegionCells::default());
    let reports = leader_among(&responses)
        .into_iter()
        .flat_map(|leader| &leader.cells);
    for (report, _) in reports.filter(|(_, age)| *age < REPORT_AGE_MAX) {
        let mut cell = RegionCell::default();
        (cell.name, cell.server) = (report.name.clone(), report.server.clone());
        (cell.is_fit, cell.is_current) = (report.unfit.is_empty(), !report.settings.is_empty());
        cell.settings.clone_from(&report.settings);
        cells.running.push(cell);
    }
    cells
}

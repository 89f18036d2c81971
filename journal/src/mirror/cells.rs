//! Checks that the mirror's cells could serve as the source's master does (R14).
//!
//! The journal copies only the users and parameters that a client has changed. The others come from each server's configuration. A smaller
//! `maxmemory` there would evict keys after a switch, and the stream would carry those deletions to the former source.

use crate::admission::{Admission, EventKind};
use crate::region_link::Reading;
use redoubt_env::planted;
use redoubt_resp::configuration::Difference;
use redoubt_types::warning::fit;
use redoubt_types::{RegionCell, RegionCells, Session};

const NO_MASTER: &str = "no cell of this region has reported its settings, so the mirror's can't be compared. Repeat this command in a \
                         few seconds. If no cell can run here, stop this region's nodes, and run `redoubt mirror promote` at the mirror";
const NEW_MIRROR_LEADER: &str =
    "the mirror's leader is new, and may not know all its cells yet. Repeat this command in a few seconds";

/// Checks the cells before a switch from the source `own`, whose cells are `source`. `is_new_leader` says that some of those cells may not
/// have reported yet.
pub(super) fn check_switch(
    own: &Admission,
    source: &RegionCells,
    is_new_leader: bool,
    mirror: &Reading,
) -> Result<(), String> {
    // A journal that no cell has served needs none.
    let (Some(session), Some(writer)) = (own.session(), own.writer()) else {
        return Ok(());
    };
    let running = &mirror.cells.running;
    let fit = Vec::from_iter(running.iter().filter(|cell| cell.is_fit));
    // A source that has not begun to serve may switch back. The former master is unfit until it has a successor.
    let is_undo = is_of_other_region(own, session);
    if is_undo && writer.released && running.iter().any(|cell| !cell.server.is_empty()) {
        return Ok(());
    }
    if writer.released && planted::on("switch_without_a_writer_needs_no_cell") {
        return Ok(());
    }
    if fit.is_empty() {
        return Err("no cell of the mirror can take over: see `redoubt health` in that region".to_owned());
    }
    if mirror.state.fit_cells == 0 {
        return Err("the mirror's journal is full: see `redoubt health` in that region".to_owned());
    }
    if is_undo || planted::on("r14_switch_ignores_settings") {
        return Ok(());
    }
    // If this leader has seen no master, a running cell shows the settings with which this region would serve. A new leader first
    // waits for the master's report.
    let running = source.running.iter().filter(|_| !is_new_leader);
    let mut known = source.master.iter().chain(running);
    let master = known.find(|cell| !cell.settings.is_empty()).ok_or(NO_MASTER)?;
    if let Some(cell) = fit.iter().find(|cell| cell.settings.is_empty()) {
        return Err(format!(
            "cell {} of the mirror has not reported its settings. Repeat this command in a few seconds. If users keep changing, upgrade \
             that region first",
            cell.name
        ));
    }
    if let Some(difference) = fit.iter().find_map(|cell| difference(master, cell)) {
        return Err(format!("{difference}. `redoubt health` names the remedy"));
    }
    // A change that is still spreading may explain this difference, or may hide a lasting one.
    if let Some(cell) = fit.iter().find(|cell| has_other_users(master, cell)) {
        return Err(format!(
            "cell {} of the mirror has not shown the master's users yet. Change no user or parameter for 3 s, and repeat this command. If \
             no cell can serve here, stop this region's nodes, and run `redoubt mirror promote` at the mirror",
            cell.name
        ));
    }
    match mirror.state.is_new_leader {
        true => Err(NEW_MIRROR_LEADER.to_owned()),
        false => Ok(()),
    }
}

/// Whether the journal has copied its last `session` from the other region. Only a session of its own has an event.
fn is_of_other_region(own: &Admission, session: &Session) -> bool {
    let (events, epoch) = (own.events(), Some(session.epoch));
    // Many failed takeovers can displace that event.
    let oldest = events.behind(0).next();
    let would_be_kept = oldest.is_none_or(|it| it.number == 1 || it.epoch < epoch);
    let mut sessions = events
        .behind(0)
        .filter(|it| matches!(it.what, EventKind::Serves { .. }));
    (would_be_kept || !own.has_own_writer())
        && !sessions.any(|it| (it.epoch, it.offset) == (epoch, session.at))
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

/// Whether the two cells have last reported different users. A proxy that may not list the users reports none.
fn has_other_users(master: &RegionCell, cell: &RegionCell) -> bool {
    fn names(summary: &str) -> &str {
        summary
            .rsplit_once(' ')
            .map_or(summary, |(names, _checksum)| names)
    }
    // Each version of a server prints the rules in its own way. A server that does not answer has no known version.
    let compares_rules = master.server == cell.server || master.server.is_empty();
    let values = Difference::values(&master.settings, &cell.settings);
    values.into_iter().any(|(name, found, wanted)| {
        name == "users" && wanted.is_some_and(|wanted| compares_rules || names(wanted) != names(found))
    })
}

fn difference(master: &RegionCell, cell: &RegionCell) -> Option<String> {
    // Users change often, so only current reports prove a lasting difference.
    let users_differ = master.is_current && cell.is_current && has_other_users(master, cell);
    let describe = |(name, value, wanted): (&str, &str, Option<&str>)| match (name, wanted?) {
        ("users", _) => users_differ.then(|| "other users or passwords".to_owned()),
        (_, wanted) => Some(format!("`{name} {value}` instead of `{name} {wanted}`")),
    };
    let values = Difference::values(&master.settings, &cell.settings);
    let mut found = Vec::from_iter(values.into_iter().filter_map(describe));
    let lines = Difference::of(&master.settings, &cell.settings);
    found.extend(lines.lacking().iter().map(|line| format!("no line `{line}`")));
    found.extend(lines.extra.iter().map(|line| format!("the line `{line}`")));
    let text = format!(
        "cell {} of the mirror differs from the source's master: it has {}",
        cell.name,
        found.join(", ")
    );
    (!found.is_empty()).then(|| fit(&text))
}

//! Checks the writer and the standbys.

use crate::{Facts, Kind, Problem};
use redoubt_client::{Cell, NodeStatus, Writer};
use std::time::Duration;

/// A cell reports twice a second. One report may wait 2 s for a silent node.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);

/// Whether a cell whose last report has this age counts as dead.
pub fn is_silent(report_age: Duration) -> bool {
    report_age > REPORT_AGE_MAX
}

/// Returns the reason why a serving cell refuses a handover, if it does.
pub fn hand_over_refusal(cell: &Cell) -> Option<&str> {
    let serves = cell.upstream.as_ref().is_some_and(|upstream| upstream.is_master);
    (serves && !cell.unfit.is_empty()).then_some(&cell.unfit)
}

/// Leaves out the capabilities that follow the version in a cell's description of its server.
pub fn product_and_version(server: &str) -> &str {
    server.split(',').next().unwrap_or_default()
}

pub(crate) fn problems(facts: &Facts<'_>, leader: &NodeStatus, writer: &Writer) -> Vec<Problem> {
    // Nodes with named journals always carry `default`, even if no cell uses it.
    let has_named = facts.listed.iter().any(|listed| !listed.name.is_default());
    if facts.journal.is_default() && has_named && writer.epoch.is_none() && leader.cells.is_empty() {
        return Vec::new();
    }
    let is_writer = |cell: &Cell| writer.holder == Some(cell.holder);
    let serving = leader
        .cells
        .iter()
        .map(|(cell, _)| cell)
        .find(|cell| is_writer(cell));
    let mut problems = Vec::from_iter(writer_problem(facts, writer, serving.is_some()));
    let has_writer = problems.is_empty();
    let (mut fit, mut unfit) = (0, 0);
    for (cell, age) in &leader.cells {
        let name = &cell.name;
        if is_silent(*age) {
            unfit += usize::from(!is_writer(cell));
            problems.push(Problem::new(
                Kind::CellSilent,
                format!("Cell {name} has not reported for {} s.", age.as_secs()),
                "Start its proxy, or check its host.",
            ));
            continue;
        }
        if let Some(why) = hand_over_refusal(cell) {
            problems.push(Problem::new(
                Kind::CellUnfit,
                format!("Cell {name} can't hand over: {}", sentence_end(why)),
                format!("Do that, and then run {}.", facts.command("failover")),
            ));
        } else if !cell.unfit.is_empty() {
            unfit += 1;
            problems.push(Problem::new(
                Kind::CellUnfit,
                format!("Cell {name} can't take over: {}", sentence_end(&cell.unfit)),
                "Read the logs of its proxy and its server.",
            ));
        } else if !is_writer(cell) {
            fit += 1;
        }
        problems.extend(setting_problems(facts, cell, serving));
        // An older server is unfit, and has its own problem.
        if cell.unfit.is_empty() {
            problems.extend(serving.and_then(|serving| version_problem(cell, serving)));
        }
    }
    // A writer without a session uses the gRPC API, and has no standbys. The leader forgets a dead cell after a minute.
    if has_writer && writer.session.is_some() && fit + unfit < facts.standbys_min {
        let message = match fit {
            0 => "No standby can take over.".to_owned(),
            _ => format!("Only {fit} of {} standbys can take over.", facts.standbys_min),
        };
        problems.push(Problem::new(Kind::FewStandbys, message, "Start another cell."));
    }
    problems
}

fn writer_problem(facts: &Facts<'_>, writer: &Writer, is_cell: bool) -> Option<Problem> {
    let name = &writer.holder_name;
    let message = if writer.epoch.is_none() {
        "No cell has ever served.".to_owned()
    } else if writer.released {
        format!("No cell serves: {name} gave its lease back.")
    } else if writer.lease_remaining.is_some_and(|left| left.is_zero()) {
        format!("No cell serves: the lease of {name} has lapsed.")
    } else if is_cell && !writer.serves() {
        format!("No cell serves: {name} is still taking over.")
    } else {
        return None;
    };
    let remedy = format!(
        "Start a cell, or read its proxy's log. {} shows the last takeovers.",
        facts.command("events")
    );
    Some(Problem::new(Kind::NoWriter, message, remedy))
}

fn version_problem(standby: &Cell, serving: &Cell) -> Option<Problem> {
    let [new, old] = [standby, serving].map(|cell| product_and_version(&cell.server));
    (new != old && !new.is_empty() && !old.is_empty()).then(|| {
        let message = format!(
            "Cell {} runs {new}, and the serving cell runs {old}. An older server can't take over from a newer one.",
            standby.name
        );
        Problem::new(Kind::VersionsDiffer, message, "Finish the upgrade, or give every cell the same server.")
    })
}

fn setting_problems(facts: &Facts<'_>, cell: &Cell, serving: Option<&Cell>) -> Vec<Problem> {
    let name = &cell.name;
    let warning = |text: &String| Problem::from_warning(facts, &format!("Cell {name}: "), text);
    let mut problems = Vec::from_iter(cell.warnings.iter().map(warning));
    // A cell reports no settings until it has read them from its server.
    let serving = serving.filter(|serving| !serving.settings.is_empty());
    let differs = |setting: &&String| serving.is_some_and(|serving| !serving.settings.contains(setting));
    let differing = Vec::from_iter(cell.settings.iter().filter(differs).map(String::as_str));
    if !differing.is_empty() {
        problems.push(Problem::new(
            Kind::Setting,
            format!(
                "Cell {name} differs from the serving cell: {}.",
                differing.join(", ")
            ),
            "Give every server the same settings.",
        ));
    }
    problems
}

/// Ends a reported text with one full stop.
pub(crate) fn sentence_end(text: &str) -> String {
    format!("{}.", text.trim_end_matches('.'))
}

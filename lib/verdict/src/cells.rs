//! Checks the writer, the standbys and the read replicas.

use crate::{Facts, Kind, Level, NO_REMEDY, Problem, upgrade};
use redoubt_client::{Cell, Description, NodeStatus, Writer};
use redoubt_resp::compatibility::lists_users_alike;
use redoubt_resp::configuration::Difference;
use redoubt_types::warning::{Topic, split_remedy};
use redoubt_types::{CellDetails, Offset, RegionRole, ServerCondition};
use std::time::Duration;

/// A cell reports twice a second. One report may wait 2 s for a silent node.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);
const START_PROXY: &str = "Start that cell's `redoubt-proxy`, and check that its host can reach the journal nodes. If the proxy \
                           still runs, kill it first. If you have removed the cell, this problem ends within a minute.";

/// Whether a cell whose last report has this age counts as dead.
pub fn is_silent(report_age: Duration) -> bool {
    report_age > REPORT_AGE_MAX
}

/// Whether the leader is so new that the writer or a required standby has not reported to it yet. The verdict may then be too good, because
/// a new leader renews even a dead writer's lease.
pub fn awaits_cells(facts: &Facts<'_>) -> bool {
    facts.statuses().any(|status| {
        let cells = status.cells.iter().map(|(cell, _)| cell);
        let mut cells = cells.filter(|cell| !cell.details.is_read_replica);
        let writer = status.description.as_ref().map(|journal| &journal.writer);
        let holder = writer
            .filter(|writer| !writer.released)
            .and_then(|writer| writer.holder);
        status.vitals.is_new_leader
            && (cells.clone().count() <= facts.standbys_min
                || holder.is_some_and(|holder| cells.all(|cell| cell.holder != holder)))
    })
}

/// Whether the journal proves that the server of the current epoch is a master. A promoted server adds its replid to the lineage. A resumed
/// master adds none, so only a write proves it. That takes at most ten seconds, because even an idle master writes a PING that often.
pub fn has_promoted(journal: &Description) -> bool {
    let (writer, tail) = (&journal.writer, journal.position.tail);
    let session = writer
        .session
        .as_ref()
        .filter(|it| Some(it.epoch) == writer.epoch);
    session.is_some_and(|session| journal.lineage.last().epoch == writer.epoch || tail > session.at)
}

/// Returns the reason why a serving cell refuses a handover, if it does.
pub fn hand_over_refusal(cell: &Cell) -> Option<&str> {
    let is_master = cell.upstream.as_ref().is_some_and(|upstream| upstream.is_master);
    (is_master && !cell.unfit.is_empty()).then_some(&cell.unfit)
}

pub(crate) fn problems(facts: &Facts<'_>, leader: &NodeStatus, writer: &Writer) -> Vec<Problem> {
    // Nodes with named journals always carry `default`, even if no cell uses it.
    let has_named = facts.listed.iter().any(|listed| !listed.name.is_default());
    if facts.journal.is_default() && has_named && writer.epoch.is_none() && leader.cells.is_empty() {
        return Vec::new();
    }
    // All cells of a mirror are standbys.
    let is_source = leader
        .vitals
        .region
        .as_ref()
        .is_none_or(|it| it.own.role == RegionRole::Source);
    let is_writer = |cell: &Cell| is_source && writer.holder == Some(cell.holder);
    let serving = leader
        .cells
        .iter()
        .map(|(cell, _)| cell)
        .find(|cell| is_writer(cell));
    let mut problems = Vec::from_iter(writer_problem(facts, leader, writer, serving).filter(|_| is_source));
    // A writer without a session uses the gRPC API, and has no cell.
    let has_serving_cell = problems.is_empty() && writer.session.is_some();
    let (mut fit, mut unfit, mut read_replicas) = (0, 0, Vec::new());
    for (cell, age) in &leader.cells {
        let details = &cell.details;
        if is_silent(*age) {
            // A cell that has restarted at another address has two reports. `few_standbys` shows the loss of a namesake.
            let is_namesake = |(other, age): &(Cell, Duration)| other.name == cell.name && !is_silent(*age);
            if !is_writer(cell) && leader.cells.iter().any(is_namesake) {
                continue;
            }
            unfit += usize::from(!is_writer(cell) && !details.is_read_replica);
            let message = format!("Cell {} has not reported for {} s.", cell.name, age.as_secs());
            problems.push(Problem::new(Kind::CellSilent, message, START_PROXY));
            continue;
        }
        problems.extend(upgrade::unloadable_base(cell, leader, writer));
        let has_fault = details.fault(&cell.unfit).is_some();
        if is_writer(cell) {
            problems.extend(refused_handover(facts, cell).or_else(|| unfit_writer(facts, cell, details)));
        } else if details.is_read_replica {
            read_replicas.push(cell.name.as_str());
            let state = "is a read replica, but can't serve reads";
            problems.extend(has_fault.then(|| unfit_cell(facts, cell, state)));
        } else if !has_fault {
            fit += 1;
        } else {
            unfit += 1;
            // The upgrade's progress names this cell.
            let awaits_upgrade = has_serving_cell && upgrade::awaits_upgrade(cell, writer);
            problems.extend((!awaits_upgrade).then(|| unfit_cell(facts, cell, "can't take over")));
        }
        let warnings = details.warnings.iter();
        let warnings = warnings.map(|it| Problem::from_warning(facts, &format!("Cell {}: ", cell.name), it));
        // A former writer's report may be older than the takeover.
        problems.extend(warnings.filter(|problem| problem.level < Level::Down || is_writer(cell)));
        // A missing line may have ended the server, so it counts for an unfit cell too.
        if let Some(serving) = serving {
            problems.extend(crate::lines::problems(facts, cell, serving));
        }
        // An unfit standby has not got the journal's settings yet.
        if let Some(serving) = serving.filter(|_| !has_fault) {
            problems.extend(differing_settings(facts, cell, serving, details.is_read_replica));
        }
    }
    let running = leader.cells.iter().filter(|(_, age)| !is_silent(*age));
    let running = Vec::from_iter(running.map(|(cell, _)| cell));
    problems.extend(upgrade::progress(facts, leader, writer, &running));
    if let Some(no_writer) = problems
        .iter_mut()
        .find(|it| it.kind == Kind::NoWriter && fit == 0)
    {
        mention_read_replicas(no_writer, &read_replicas);
    }
    if !has_serving_cell || leader.vitals.is_new_leader {
        return problems;
    }
    if is_source && serving.is_none() && !leader.cells.is_empty() {
        let message = format!(
            "Cell {} holds the writer's lease, but does not report its state to the journal's leader.",
            writer.holder_name
        );
        problems.push(Problem::new(Kind::CellSilent, message, START_PROXY));
    }
    // The leader forgets a dead cell after a minute.
    let master = usize::from(!is_source);
    if fit + unfit < facts.standbys_min + master {
        let mut problem = match is_source {
            true => few_standbys(facts, fit, unfit),
            false => few_cells_in_mirror(facts, fit + unfit),
        };
        mention_read_replicas(&mut problem, &read_replicas);
        problems.push(problem);
    }
    problems
}

/// If no cell reports, names the path to the leader before the other remedies. One fault there is likelier than the end of every proxy.
pub(crate) fn put_path_first(leader: &NodeStatus, writer: &Writer, problems: &mut [Problem]) {
    // The leader forgets a silent cell after a minute, and a new leader may never have heard it.
    let expects_cells = !leader.cells.is_empty() || writer.serves();
    if !expects_cells || leader.cells.iter().any(|(_, age)| !is_silent(*age)) {
        return;
    }
    let (name, address) = (&leader.identity.name, &leader.identity.address);
    for problem in problems
        .iter_mut()
        .filter(|it| matches!(it.kind, Kind::NoWriter | Kind::CellSilent))
    {
        problem.remedy = format!(
            "No cell reports to the leader, node {name}. If the proxies run, check their path to it first. In the firewall, allow \
             connections from the cells to {address}. With TLS, check that the cells' certificates are valid by the clock of {name}. If the \
             path works, take the next steps. {}",
            problem.remedy
        );
    }
}

fn few_standbys(facts: &Facts<'_>, fit: usize, unfit: usize) -> Problem {
    let message = match fit {
        0 => "No standby can take over.".to_owned(),
        _ => format!(
            "Only {fit} of {} required standbys can take over.",
            facts.standbys_min
        ),
    };
    few_cells(facts, message, Some(fit + unfit))
}

/// A mirror needs a cell for the master too.
/// After a recovery, a cell may wait for the old cluster, or for an administrator's choice. It then reports to no leader.
const UNLISTED_CELL: &str =
    "If `redoubt status` does not show a running cell, restart its proxy and replay, and follow their logs.";

fn few_cells_in_mirror(facts: &Facts<'_>, cells: usize) -> Problem {
    let message = format!(
        "The mirror has {cells} of the {} cells that it needs as the source.",
        facts.standbys_min + 1
    );
    few_cells(facts, message, cells.checked_sub(1))
}

fn few_cells(facts: &Facts<'_>, message: String, standbys: Option<usize>) -> Problem {
    let mut remedy = format!("Start another cell: {}. {UNLISTED_CELL}", cell_programs(facts));
    if let Some(standbys) = standbys {
        remedy += &format!(" If you run fewer standbys on purpose, pass `--standbys {standbys}`.");
    }
    Problem::new(Kind::FewStandbys, message, remedy)
}

/// Explains why the running cells called `names` don't mend a lack of cells.
fn mention_read_replicas(problem: &mut Problem, names: &[&str]) {
    if !names.is_empty() {
        problem.message += &format!(" Read replicas never take over: {}.", names.join(", "));
        problem.remedy +=
            " To let a read replica take over, restart its `redoubt-proxy` with `--takeover auto`.";
    }
}

fn cell_programs(facts: &Facts<'_>) -> String {
    format!(
        "a server, and `redoubt-replay` and `redoubt-proxy` with `--journal {}`",
        facts.journal
    )
}

fn refused_handover(facts: &Facts<'_>, cell: &Cell) -> Option<Problem> {
    let message = format!(
        "Cell {} can't hand over: {}",
        cell.name,
        sentence_end(hand_over_refusal(cell)?)
    );
    let remedy = format!("Remove that cause, and then run {}.", facts.command("failover"));
    Some(Problem::new(Kind::CellUnfit, message, remedy))
}

/// A writer reports a reason if it has no session, or can't inspect its server. A session that ends at once leaves no time for a probe.
fn unfit_writer(facts: &Facts<'_>, cell: &Cell, details: &CellDetails) -> Option<Problem> {
    (!cell.unfit.is_empty() && details.warning(Topic::Outage).is_none())
        .then(|| unfit_cell(facts, cell, "is the writer, but can't serve"))
}

fn unfit_cell(facts: &Facts<'_>, cell: &Cell, state: &str) -> Problem {
    let is_loading = cell.details.server == ServerCondition::Loading;
    let (cause, remedy) = match split_remedy(&cell.unfit) {
        (cause, None) if is_loading => (cause, "Wait until the server has loaded its data."),
        (cause, remedy) => (cause, remedy.unwrap_or(NO_REMEDY)),
    };
    let message = format!("Cell {} {state}: {}", cell.name, sentence_end(cause));
    Problem::new(Kind::CellUnfit, message, facts.name_journal(remedy))
}

fn writer_problem(
    facts: &Facts<'_>,
    leader: &NodeStatus,
    writer: &Writer,
    cell: Option<&Cell>,
) -> Option<Problem> {
    let is_taking_over = match cell {
        Some(cell) => !writer.serves() || awaits_promotion(cell),
        // Without a report, a writer counts as a cell if it has given an address for clients. A writer of the API has data and no session.
        None => {
            // Only an adoption makes a base that no transaction precedes.
            let is_adopted = |base: &redoubt_types::Base| base.groups == 0;
            let is_starting = |journal: &Description| match writer.session {
                Some(_) => !has_promoted(journal),
                None => {
                    journal.position.tail == Offset::ZERO || journal.base.as_ref().is_some_and(is_adopted)
                }
            };
            writer.holder_address.is_some() && leader.description.as_ref().is_some_and(is_starting)
        }
    };
    let name = &writer.holder_name;
    let message = if writer.epoch.is_none() {
        "No cell has ever served.".to_owned()
    } else if writer.released {
        format!("No cell serves: {name} gave its lease back.")
    } else if writer.lease_remaining.is_some_and(|left| left.is_zero()) {
        format!("No cell serves: the lease of {name} has lapsed.")
    } else if is_taking_over {
        format!("No cell serves: {name} is still taking over.")
    } else {
        return None;
    };
    let remedy = format!(
        "Fix the other listed problems of the cells. If no cell runs, start one: {}. {UNLISTED_CELL} {} shows the last takeovers.",
        cell_programs(facts),
        facts.command("events")
    );
    Some(Problem::new(Kind::NoWriter, message, remedy))
}

/// Whether the writer's report shows no master, and names no cause for that. A cell records its session before it promotes its server.
fn awaits_promotion(cell: &Cell) -> bool {
    let details = &cell.details;
    // A cell leaves out a replica whose link is down.
    let is_replica = cell.upstream.as_ref().is_none_or(|server| !server.is_master);
    is_replica && cell.unfit.is_empty() && details.warning(Topic::Outage).is_none()
}

fn differing_settings(
    facts: &Facts<'_>,
    cell: &Cell,
    serving: &Cell,
    is_read_replica: bool,
) -> Option<Problem> {
    // A cell reports no settings until it has read them from its server, and just after a change.
    if serving.settings.is_empty() {
        return None;
    }
    let mut differing = Difference::values(&serving.settings, &cell.settings);
    // The other settings take effect only on a master.
    differing.retain(|(name, ..)| !is_read_replica || *name == "users");
    // The users' names are followed by a checksum of their rules, in the words of the cell's server.
    if !lists_users_alike(&serving.server, &cell.server) {
        let names = |users: &str| users.rsplit_once(' ').map(|(names, _checksum)| names.to_owned());
        differing.retain(|&(name, value, wanted)| name != "users" || wanted.map(names) != Some(names(value)));
    }
    let remedy = |&(name, value, wanted): &(&str, &str, Option<&str>)| {
        match (name, wanted) {
            ("users", _) => "Send the `ACL SETUSER` or `ACL DELUSER` of each differing user to a proxy. To find those \
                             users, compare `ACL LIST` at each server. The proxy's own user must be in every server's configuration. \
                             After a change of the administrator's password, run `redoubt setup --install FOLDER --replace` on each host."
                .to_owned(),
            // The lower limit could evict keys. 0 means no limit.
            ("maxmemory", Some(wanted)) => {
                let room = |limit: &&str| limit.parse().ok().filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
                let higher = std::cmp::max_by_key(value, wanted, room);
                format!("Send `CONFIG SET maxmemory {higher}` to a proxy.")
            }
            // The serving cell's value may be the cause of its fault.
            _ if serving.details.warning(Topic::WritesFail).is_some() => {
                format!("Send `CONFIG SET {name} {value}` to a proxy.")
            }
            (_, wanted) => format!("Send `CONFIG SET {name} {}` to a proxy.", wanted.unwrap_or("VALUE")),
        }
    };
    let message = format!(
        "Cell {} differs from the serving cell in these settings: {}.",
        cell.name,
        Vec::from_iter(differing.iter().map(|(name, value, _)| format!("{name}={value}"))).join(", ")
    );
    let remedies = Vec::from_iter(differing.iter().map(remedy)).join(" ");
    (!differing.is_empty()).then(|| Problem::new(Kind::Setting, message, facts.name_journal(&remedies)))
}

/// Ends a reported text with one full stop.
pub(crate) fn sentence_end(text: &str) -> String {
    format!("{}.", text.trim_end_matches('.'))
}

//! Renders `redoubt status` as text.

use super::view::{CellView, DiskView, NodeView, ReplicaView, View, WriterView};
use crate::duration;
use crate::journal::list::Summary;
use crate::output::{self, size};
use redoubt_client::{ADOPTED, ADOPTING};
use redoubt_types::warning::split_remedy;
use redoubt_verdict::Verdict;
use std::time::Duration;

/// Renders the whole status. `columns` is the terminal's width, if the output is a terminal.
pub(crate) fn render(view: &View, columns: Option<u16>) -> String {
    let mut text = head(view, columns);
    text.push_str("\n\n");
    text.push_str(&nodes(&view.nodes, columns));
    for node in &view.nodes {
        if let Some(error) = &node.error {
            text.push_str(&format!("\n {}: {error}", node.endpoint));
        }
    }
    let open = view.nodes.iter().filter(|node| node.is_open_to_all);
    let open: Vec<_> = open.map(|node| node.endpoint.as_str()).collect();
    if !open.is_empty() {
        text.push_str(&format!(
            "\n without TLS, any host that reaches these nodes can read and write the journal: {}",
            open.join(", ")
        ));
    }
    if !view.datasets.is_empty() {
        text.push_str("\n\n");
        text.push_str(&crate::shards::list::render(&view.datasets, columns));
    }
    // With only one cell, the writer's row already shows everything.
    if view.cells.len() > 1 || view.cells.iter().any(|cell| cell.is_read_replica) {
        text.push_str("\n\n");
        text.push_str(&cells(&view.cells, columns));
        for cell in &view.cells {
            if let Some(why) = &cell.fault {
                let job = match cell.writes && !cell.server.is_empty() {
                    true => "hand over",
                    false if cell.is_read_replica => "serve reads",
                    false => "take over",
                };
                text.push_str(&format!("\n {} can't {job}: {}", cell.name, cause(why)));
            }
            if !cell.differs.is_empty() {
                let settings = cell.differs.join(", ");
                text.push_str(&format!(
                    "\n {} and the serving cell differ in these settings: {settings}",
                    cell.name
                ));
            }
        }
    }
    for cell in &view.cells {
        for warning in &cell.warnings {
            text.push_str(&format!("\n {}: {}", cell.name, cause(warning)));
        }
    }
    if !view.replicas.is_empty() {
        text.push_str("\n\n");
        text.push_str(&replicas(&view.replicas, columns));
    }
    for warning in &view.replay_warnings {
        text.push_str(&format!("\n {}", cause(warning).replace(char::is_control, " ")));
    }
    text
}

/// Leaves out the remedy of a reported text, because the verdict shows it.
fn cause(text: &str) -> &str {
    split_remedy(text).0
}

fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |v| v.to_string())
}

/// Returns the text for a missing value. It is "none yet" if a node has described the journal or every node has answered, and "unknown"
/// otherwise.
fn missing_value_text(view: &View) -> &'static str {
    let is_known = view.tail.is_some() || view.nodes.iter().all(|n| n.error.is_none());
    if is_known { "none yet" } else { "unknown" }
}

fn head(view: &View, columns: Option<u16>) -> String {
    let mut table = output::borderless_table();
    let missing = missing_value_text(view);
    let or_absent = |value: Option<u64>| value.map_or_else(|| missing.to_owned(), |v| v.to_string());
    let no_cluster = if missing == "unknown" {
        "unknown"
    } else {
        "not bootstrapped"
    };
    table.add_row(["verdict", &verdict(&view.verdict)]);
    if let Some(name) = &view.journal {
        table.add_row(["journal", name]);
    }
    table.add_row(["cluster", view.cluster.as_deref().unwrap_or(no_cluster)]);
    if let Some(region) = &view.region {
        table.add_row(["region", &region.summary]);
    }
    if let Some(drill) = view.drill() {
        table.add_row(["drill", drill]);
    }
    // The nodes that answered may not know the current leader.
    let no_leader = if view.cluster.is_some() {
        "unknown"
    } else {
        missing
    };
    table.add_row(["leader", view.leader.as_deref().unwrap_or(no_leader)]);
    let confirmation = if view.confirmed {
        "confirmed by a quorum"
    } else {
        "NOT confirmed by a quorum"
    };
    let tail = match (view.tail, view.txid) {
        (Some(tail), Some(txid)) => format!("{tail} ({confirmation}), txid {txid}"),
        _ => missing.to_owned(),
    };
    table.add_row(["tail", &tail]);
    table.add_row(["committed", &or_absent(view.committed)]);
    table.add_row(["epoch", &or_absent(view.epoch)]);
    match &view.writer {
        _ if view.region.as_ref().is_some_and(|region| !region.is_source()) => {}
        None => drop(table.add_row(["writer", missing])),
        Some(writer) => {
            table.add_row(["writer", &lease(writer)]);
            table.add_row(["session", &session(writer)]);
        }
    }
    if let Some(last) = view.lineage.last() {
        let before = view.lineage.len() - 1;
        let text = format!(
            "{} since offset {} (earlier replids: {before})",
            last.replid, last.from
        );
        table.add_row(["replid", &text]);
    }
    if let Some(text) = adoption(view) {
        table.add_row(["adoption", &text]);
    }
    table.add_row(["base", &base(view)]);
    if let Some(status) = &view.compaction {
        if status.state != "idle" {
            let state = match status.state.as_str() {
                "folding" => "running",
                state => state,
            };
            let text = format!("{state}, {}: {}", status.replay, status.message);
            table.add_row(["compaction", &text]);
        }
        for replica in &status.differing {
            table.add_row([
                "ALARM",
                &format!("the data of replica {replica} DIFFERS from the journal"),
            ]);
        }
    }
    for (label, text) in view.journals.iter().flat_map(Summary::rows) {
        table.add_row([label, &text]);
    }
    output::render_to_width(&table, columns)
}

fn verdict(verdict: &Verdict) -> String {
    let problems = verdict.problems.iter();
    let problems = problems.map(|problem| format!("\n{}\n  {}", problem.message, problem.remedy));
    format!("{}{}", verdict.level, String::from_iter(problems))
}

fn base(view: &View) -> String {
    let behind = view.compaction.as_ref().map(|c| c.bytes_since_base);
    let behind = behind.map(|bytes| format!("; {} written since", size(bytes)));
    let behind = behind.unwrap_or_default();
    match &view.base {
        None => format!("{}{behind}", missing_value_text(view)),
        Some(base) => format!(
            "{} ({} keys, {}, written by {}), held by {} of {} nodes{behind}",
            base.at,
            base.keys,
            size(base.bytes),
            base.server,
            view.members()
                .filter(|node| node.name.as_ref().is_some_and(|name| base.held_by.contains(name)))
                .count(),
            view.members().count()
        ),
    }
}

fn lease(writer: &WriterView) -> String {
    let length = duration::format(Duration::from_millis(writer.lease_ms));
    match writer.lease_remaining_ms {
        Some(left) if writer.lease == "held" => {
            format!("{}, lease held ({left} ms of {length} left)", writer.name)
        }
        _ => format!("{}, lease of {length} {}", writer.name, writer.lease),
    }
}

fn session(writer: &WriterView) -> String {
    match &writer.session {
        Some(s) => format!(
            "{}: {} (run_id {}), epoch {} from offset {} on",
            writer.session_state, s.server, s.run_id, s.epoch, s.at
        ),
        None => writer.session_state.to_owned(),
    }
}

fn nodes(nodes: &[NodeView], columns: Option<u16>) -> String {
    let mut table = output::headed_table(["NODE", "ADDRESS", "ROLE", "TAIL", "COMMITTED", "DISK", "VERSION"]);
    for node in nodes {
        let absent = if node.is_foreign {
            "other cluster"
        } else {
            "unreachable"
        };
        let role = node.role.as_deref().unwrap_or(absent);
        let role = match node.follows.filter(|follows| *follows != "level") {
            Some(follows) => format!("{role}, {follows}"),
            None => role.to_owned(),
        };
        table.add_row([
            &or_dash(node.name.as_ref()),
            &node.endpoint,
            &role,
            &or_dash(node.tail),
            &or_dash(node.committed),
            &or_dash(node.disk.as_ref().map(disk)),
            &or_dash(node.version.as_ref()),
        ]);
    }
    output::render_to_width(&table, columns)
}

/// Summarizes a disk's state. The summary includes the number of repairs since the node started.
fn disk(disk: &DiskView) -> String {
    let repair_count = disk.ranges_repaired + disk.copies_mended;
    match (disk.rot_met, repair_count) {
        (0, 0) => disk.condition.clone(),
        (damage_count, 0) => format!("{}, damage found {damage_count}x", disk.condition),
        (_, repair_count) => format!("{}, repaired {repair_count}x", disk.condition),
    }
}

/// Returns the state of an adoption that is in progress (H22).
fn adoption(view: &View) -> Option<String> {
    view.replicas.iter().find_map(|r| match r.state.as_str() {
        // A report may still say `adopting` after the journal has received the base.
        ADOPTING if view.base.is_none() => {
            Some(format!("{} is being adopted: NOTHING IS DURABLE YET", r.address))
        }
        ADOPTING | ADOPTED => Some(format!(
            "the journal is copying the Redis at {}: writes to that server are not durable until they go through a proxy",
            r.address
        )),
        _ => None,
    })
}

fn replicas(replicas: &[ReplicaView], columns: Option<u16>) -> String {
    let mut table =
        output::headed_table(["REPLICA", "REPLAY", "STATE", "ACKED", "LAG", "FULL SYNCS", "SEEN"]);
    for replica in replicas {
        table.add_row([
            &replica.address,
            &replica.replay,
            &replica.state,
            &replica.acked.to_string(),
            &or_dash(replica.lag_bytes.map(size)),
            &replica.full_syncs.to_string(),
            &format!("{} ago", duration::format(Duration::from_millis(replica.age_ms))),
        ]);
    }
    output::render_to_width(&table, columns)
}

fn cells(cells: &[CellView], columns: Option<u16>) -> String {
    let mut table = output::headed_table(["CELL", "ADDRESS", "ROLE", "LAG", "SERVER", "SEEN", "VERSION"]);
    for cell in cells {
        let role = match (cell.writes, &cell.fault) {
            _ if cell.is_silent => "silent",
            (true, _) => "writer",
            (false, None) if cell.is_read_replica => "read replica",
            (false, Some(_)) if cell.is_read_replica => "read replica, unfit",
            (false, None) => "standby",
            (false, Some(_)) => "standby, unfit",
        };
        table.add_row([
            &cell.name,
            &cell.address,
            role,
            &or_dash(cell.lag_bytes.map(size)),
            &cell.server,
            &format!("{} ago", duration::format(Duration::from_millis(cell.age_ms))),
            &or_dash(cell.version.as_ref()),
        ]);
    }
    output::render_to_width(&table, columns)
}

//! Compares a server's configuration with that of the cells, before an adoption changes anything.

use super::server::{ask, ask_for_text, connect};
use crate::failure::Failure;
use crate::leader::{SETTINGS_WAIT, reason_of};
use crate::output;
use redoubt_client::{Cell, Client};
use redoubt_env::Env;
use redoubt_proxy::configuration::{read_file, read_server};
use redoubt_proxy::upstream::{Control, Upstream};
use redoubt_resp::compatibility::ServerCapabilities;
use redoubt_resp::configuration::{Class, Difference, Lines, Parameter, class_of};
use redoubt_resp::info::{Flavor, parse_info, parse_server};
use redoubt_shards::split_shard_name;
use redoubt_types::Offset;
use redoubt_types::limits::{MAXCLIENTS_MIN, RPC_DEADLINE};
use redoubt_verdict::{ADD_LINES, is_silent};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

/// The configuration of a cell's server on a host of `redoubt setup`.
const SETUP_FILE: &str = "/etc/redoubt/server.conf";
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The facts that a server tells about its configuration.
struct Found {
    lines: Lines,
    capabilities: ServerCapabilities,
    is_in_cluster_mode: bool,
    /// Why the server does not list its commands.
    hidden_commands: Option<io::Error>,
    notes: Vec<String>,
}

/// Prints the parts of the configuration that the journal does not carry to other servers, and returns the lines that must match. `file`
/// is the server's configuration file.
///
/// # Errors
/// When another server could not replay the stream. An adoption that has begun is never refused, because the journal would fall behind.
pub(crate) async fn check(
    env: &Env,
    client: &Client,
    upstream: &Upstream,
    file: Option<&Path>,
) -> Result<Lines, Failure> {
    let given = file.map(|file| read_file(env, file).map_err(Failure::at("read", file)));
    let mut sources = Vec::from_iter(given.transpose()?);
    sources.extend(read_file(env, Path::new(SETUP_FILE)));
    let (journal, mut settings) = tokio::join!(client.describe(RPC_DEADLINE), client.settings(RPC_DEADLINE));
    let has_begun = journal.is_ok_and(|it| it.position.tail > Offset::ZERO || it.writer.session.is_some());
    sources.extend(settings.as_mut().map(Lines::take_from));
    let address = upstream.address();
    let found = async { read(env, &mut connect(env, upstream).await?, &sources).await };
    let found = found.await.map_err(|error| {
        Failure::unavailable(format!(
            "nothing was adopted: the server at {address} can't be asked: {error}"
        ))
    })?;
    // The adoption itself refuses such a server.
    let Some(found) = found else {
        return Ok(Lines::default());
    };
    if has_begun {
        return Ok(found.lines);
    }
    let refuse = |why: String| Err(Failure::failed(format!("nothing was adopted: {why}")));
    if found.is_in_cluster_mode && split_shard_name(client.journal()).is_none() {
        return refuse(format!(
            "{address} has `cluster-enabled yes`, so only a shard can follow it: run `redoubt shards adopt NAME {address}`"
        ));
    }
    if let Some(why) = found.lines.unusable() {
        return refuse(format!(
            "in the configuration of {address}, {why}. Remove that line, and restart the server. An ACL can deny the command to clients \
             instead"
        ));
    }
    if let Some(error) = &found.hidden_commands {
        return refuse(format!(
            "can't tell whether {address} has `rename-command` lines, which every other server would need: {error}. Allow the user \
             COMMAND, and remove any such line for that command"
        ));
    }
    let is_off = settings.is_ok_and(|settings| settings.revision > 0 && !settings.is_on);
    if !is_off && found.lines.renames.iter().any(|(command, _)| command == "ACL") {
        return refuse(format!(
            "{address} has a `rename-command` line for ACL, so the journal can't keep its users. Remove that line, and restart the server"
        ));
    }
    let unknown = found.lines.renames.unknown();
    if !unknown.is_empty() {
        return refuse(format!(
            "{address} has a `rename-command` line for {}, and every other server needs the same line. A server does not tell the new \
             name: pass its configuration file with --server-config FILE",
            unknown.join(", ")
        ));
    }
    let cells = running_cells(env, client, !found.lines.is_empty()).await;
    let differences = Vec::from_iter(cells.iter().filter_map(|cell| describe_difference(&found, cell)));
    if !differences.is_empty() {
        return refuse(format!(
            "other servers could not follow {address}:\n{}Give those servers the configuration of {address}, and restart them. {ADD_LINES}",
            differences.concat()
        ));
    }
    if !found.lines.is_empty() {
        let lines = Difference::list(&found.lines.redacted());
        output::note(&format!(
            "  every server needs these lines of {address}, which `redoubt settings lines` prints after the adoption: {lines}"
        ));
    }
    for note in &found.notes {
        output::note(&format!("  {note}"));
    }
    Ok(found.lines)
}

/// Returns `None` unless the server is a master of a supported version.
async fn read(env: &Env, control: &mut Control, sources: &[Lines]) -> io::Result<Option<Found>> {
    let info = ask_for_text(control, &["INFO"]).await?;
    let server = parse_server(info.as_bytes()).map_err(io::Error::other)?;
    if server.version < (7, 0, 0) || !super::server::is_master(&info) {
        return Ok(None);
    }
    let lines = read_server(env, control, sources).await?;
    let listed = ask(control, &["CONFIG", "GET", "*"]).await.ok();
    let pairs = listed
        .iter()
        .filter_map(|it| it.as_array())
        .flat_map(|it| it.as_chunks::<2>().0);
    let parameters = BTreeMap::from_iter(pairs.filter_map(|pair| pair[0].as_str().zip(pair[1].as_str())));
    let modules = parse_info(info.as_bytes()).modules();
    Ok(Some(Found {
        capabilities: ServerCapabilities::new(&server, lines.databases(), modules),
        is_in_cluster_mode: parse_info(info.as_bytes()).get("cluster_enabled") == Some("1"),
        hidden_commands: ask(control, &["COMMAND", "COUNT"]).await.err(),
        notes: notes(&parameters, server.flavor == Flavor::Valkey),
        lines,
    }))
}

/// Returns the reports of the running cells. With `needs_all`, it also waits for the cells whose servers don't answer yet.
async fn running_cells(env: &Env, client: &Client, needs_all: bool) -> Vec<Cell> {
    let until = env.now().plus(SETTINGS_WAIT);
    let ask = async || {
        let statuses = client.status().await.into_iter().flat_map(|(_, status)| status);
        let reports = statuses.flat_map(|status| status.cells);
        let cells = Vec::from_iter(reports.filter(|(_, age)| !is_silent(*age)).map(|(cell, _)| cell));
        let is_pending = |cell: &Cell| (needs_all || !cell.server.is_empty()) && cell.settings.is_empty();
        if cells.iter().any(is_pending) {
            Err(cells)
        } else {
            Ok(cells)
        }
    };
    let (Ok(cells) | Err(cells)) = env.poll_until(until, RETRY_PAUSE, ask).await;
    cells
}

/// Returns a line for each way in which the cell's server could not follow the found server.
fn describe_difference(found: &Found, cell: &Cell) -> Option<String> {
    if cell.settings.is_empty() && !found.lines.is_empty() {
        return Some(format!(
            "  cell {} has not reported its server's configuration{}\n",
            cell.name,
            reason_of(cell)
        ));
    }
    let mut master = vec![format!("databases={}", found.lines.databases())];
    master.extend(found.lines.renames.report());
    let mut difference = Difference::of(&master, &cell.settings);
    // More databases do no harm.
    difference.extra.retain(|line| !line.starts_with("databases"));
    let lines = [("lacks", difference.missing), ("must not have", difference.extra)];
    let lines = lines
        .iter()
        .filter(|(_, lines)| !lines.is_empty() && !cell.settings.is_empty());
    let describe = |(verb, lines): &(&str, Vec<String>)| {
        format!("  cell {} {verb} {}\n", cell.name, Difference::list(lines))
    };
    let text = String::from_iter(lines.map(describe));
    if !text.is_empty() {
        return Some(text);
    }
    let why = ServerCapabilities::parse(&cell.server)?.passes_over(&found.capabilities)?;
    Some(format!("  cell {}: {why}\n", cell.name))
}

/// Names each parameter that is not local, and whose value the other servers may not get.
fn notes(parameters: &BTreeMap<&str, &str>, is_valkey: bool) -> Vec<String> {
    let (mut replaced, mut dropped, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    for (name, value) in parameters {
        let listed = Parameter::listed(name);
        let default = listed.and_then(|listed| listed.default_value(is_valkey));
        let is_changed = default.is_some_and(|default| default != *value);
        match class_of(name) {
            Class::Own if is_changed => dropped.push(format!("{name} {value}")),
            Class::Own | Class::Kept if listed.is_none() => unknown.push(*name),
            Class::Own | Class::Kept if !is_changed && listed.is_some_and(|it| it.is_set_by_cells) => {
                replaced.push(*name)
            }
            _ => {}
        }
    }
    let value = |name: &str| parameters.get(name).copied().unwrap_or_default();
    let mut notes = vec![format!(
        "cells have their own client-output-buffer-limit for replicas, and their own values of {}",
        replaced.join(", ")
    )];
    if !dropped.is_empty() {
        notes.push(format!(
            "warning: Redoubt manages replication itself, so the other servers don't get these values: {}",
            Difference::list(&dropped)
        ));
    }
    if !unknown.is_empty() {
        notes.push(format!(
            "warning: Redoubt does not know the defaults of these parameters, so the other servers don't get their values: {}. If you have \
             changed one, send its CONFIG SET to the proxy after the adoption",
            unknown.join(", ")
        ));
    }
    if !matches!(value("cluster-databases"), "" | "1") {
        notes.push("the other servers don't get cluster-databases, which has no effect on a cell".to_owned());
    }
    if value("notify-keyspace-events").contains('A') {
        notes.push(
            "warning: the server may not list the classes n, o and c of notify-keyspace-events beside A. If you use one, send that \
             CONFIG SET to the proxy after the adoption"
                .to_owned(),
        );
    }
    if value("maxclients")
        .parse()
        .is_ok_and(|count: u32| count < MAXCLIENTS_MIN)
    {
        notes.push(format!(
            "warning: the other servers get maxclients {MAXCLIENTS_MIN}, because their proxies need connections too"
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_that_the_journal_does_not_carry_are_named() {
        let text = notes(
            &BTreeMap::from([
                ("maxmemory", "1000"),
                ("port", "1"),
                ("repl-timeout", "60"),
                ("min-replicas-to-write", "1"),
                ("min-slaves-to-write", "1"),
                ("repl-backlog-ttl", "3600"),
                ("save", "60 1"),
                ("bf-error-rate", "0.1"),
            ]),
            false,
        );
        assert!(text[0].ends_with("their own values of repl-backlog-ttl"));
        assert!(text[1].ends_with("values: `min-replicas-to-write 1`"));
        assert!(
            text[2].contains("values: bf-error-rate. ") && text.len() == 3,
            "{text:?}"
        );
    }
}

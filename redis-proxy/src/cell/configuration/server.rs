//! Asks a running server for its lines that must match.
//!
//! `COMMAND LIST` has every command that a client can run, under its stock name. `COMMAND INFO` finds a command only under its current
//! name. `ACL CAT` also has the disabled commands.

use super::read_file;
use crate::session::upstream::{Control, NAMES_PER_PART, call_hidden};
use redoubt_env::Env;
use redoubt_resp::compatibility::BUILT_IN_MODULES;
use redoubt_resp::configuration::{Lines, NewName};
use redoubt_resp::info::parse_info;
use redoubt_resp::reply::Value;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// The commands that are checked if the user may not run `ACL CAT`. Every supported server has them.
const OFTEN_DISABLED: &str = "ACL BGREWRITEAOF BGSAVE DEBUG DEL EVAL EVALSHA FAILOVER FLUSHALL FLUSHDB FUNCTION KEYS MIGRATE MODULE MONITOR \
                              PEXPIRE RENAME RESTORE SAVE SCRIPT SHUTDOWN SLAVEOF SORT SPOP SREM SWAPDB SYNC";

/// Returns the server's lines. A renamed command gets its new name from `sources`, or from the server's own file if this host has it.
///
/// # Errors
/// When the server is busy or can't be reached.
pub async fn read_server(env: &Env, control: &mut Control, sources: &[Lines]) -> io::Result<Lines> {
    let info = call_hidden(control, &[b"INFO"]).await?;
    let info = parse_info(info.as_bytes().unwrap_or_default());
    let mut lines = Lines::default();
    let databases = call_hidden(control, &[b"CONFIG", b"GET", b"databases"]).await?;
    // The parameter has no effect in cluster mode.
    if let Some(count) = databases
        .field("databases")
        .and_then(|it| it.as_str()?.parse().ok())
        && info.get("cluster_enabled") != Some("1")
    {
        lines.set_databases(count);
    }
    if info
        .modules()
        .iter()
        .any(|(name, _)| !BUILT_IN_MODULES.contains(&name.as_str()))
    {
        let modules = call_hidden(control, &[b"MODULE", b"LIST"]).await?;
        lines.modules = Vec::from_iter(
            modules
                .as_array()
                .unwrap_or_default()
                .iter()
                .filter_map(module_line),
        );
        lines.modules.sort();
    }
    let present = command_names(control, &[b"COMMAND", b"LIST"]).await?;
    if present.is_empty() {
        return Ok(lines);
    }
    let mut stock = BTreeSet::from_iter(OFTEN_DISABLED.split(' ').map(str::to_owned));
    stock.extend(command_names(control, &[b"ACL", b"CAT", b"fast"]).await?);
    stock.extend(command_names(control, &[b"ACL", b"CAT", b"slow"]).await?);
    for command in stock.difference(&present) {
        lines.renames.insert(command, NewName::Disabled);
    }
    for part in Vec::from_iter(present.iter().map(String::as_str)).chunks(NAMES_PER_PART) {
        for (command, found) in part.iter().zip(stock_names(control, part).await?) {
            if found != *command {
                lines.renames.insert(command, NewName::Unknown);
            }
        }
    }
    if !lines.renames.unknown().is_empty() {
        let own_file = match info.get("config_file") {
            Some(path) => env.on_optional_file(Path::new(path), read_file).await.ok(),
            None => None,
        };
        for source in sources.iter().chain(&own_file) {
            try_names(control, &mut lines, source).await?;
        }
    }
    Ok(lines)
}

/// Takes each new name from `source` that `lines` lack and the server confirms.
pub(super) async fn try_names(control: &mut Control, lines: &mut Lines, source: &Lines) -> io::Result<()> {
    for (command, name) in source.renames.known() {
        if lines.renames.unknown().contains(&command) && stock_names(control, &[name]).await? == [command] {
            lines.renames.insert(command, NewName::Known(name.to_owned()));
        }
    }
    Ok(())
}

/// Returns the commands in the reply to `request`, without subcommands. A refusal has none.
pub(super) async fn command_names(control: &mut Control, request: &[&[u8]]) -> io::Result<BTreeSet<String>> {
    let reply = call_hidden(control, request).await?;
    let names = reply
        .as_array()
        .unwrap_or_default()
        .iter()
        .filter_map(Value::as_str);
    let names = names.filter(|name| !name.contains('|'));
    Ok(names.map(str::to_ascii_uppercase).collect())
}

/// Returns the stock name of the command that each of `names` runs, or an empty name if it runs none.
async fn stock_names(control: &mut Control, names: &[&str]) -> io::Result<Vec<String>> {
    let words = ["COMMAND", "INFO"].iter().chain(names);
    let reply = call_hidden(control, &Vec::from_iter(words.map(|word| word.as_bytes()))).await?;
    let name = |entry: &Value| Some(entry.as_array()?.first()?.as_str()?.to_ascii_uppercase());
    let entries = reply.as_array().unwrap_or_default().iter();
    Ok(entries.map(|entry| name(entry).unwrap_or_default()).collect())
}

/// Returns the path and the arguments in an entry of `MODULE LIST`.
fn module_line(module: &Value) -> Option<Vec<String>> {
    if BUILT_IN_MODULES.contains(&module.field("name")?.as_str()?) {
        return None;
    }
    let words = std::iter::once(module.field("path")?).chain(module.field("args")?.as_array()?);
    words.map(|word| word.as_str().map(str::to_owned)).collect()
}

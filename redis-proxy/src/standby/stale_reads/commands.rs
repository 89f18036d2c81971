//! Decides which commands the stale-reads port forwards.

use crate::context::CellContext;
use crate::upstream::command_table::{Command, commands};
use crate::upstream::{Control, fetch_command_table};
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;
use redoubt_types::limits::{ACCEPT_PAUSE, PROVE_DEADLINE};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// The server flags these script commands as read-only, but this port refuses them. A long script would keep the server busy, and this cell
/// could not take over meanwhile.
const SCRIPTS: [&str; 3] = ["eval_ro", "evalsha_ro", "fcall_ro"];
/// These commands show the server's role, offsets, key counts or channels, so they count as reads.
const STATUS_COMMANDS: [&str; 3] = ["info", "role", "pubsub"];

/// Commands that concern only the client's connection.
const CONNECTION_COMMANDS: [&str; 13] = [
    "ping",
    "echo",
    "hello",
    "auth",
    "select",
    "quit",
    "command",
    "reset",
    "client|setname",
    "client|setinfo",
    "client|getname",
    "client|id",
    "client|info",
];

/// The kinds of commands on this port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    Connection,
    /// `READONLY` or `READWRITE`. Clients send these commands when they read from a replica, but Redis accepts them only in cluster mode.
    Mode,
    Subscribe,
    Unsubscribe,
    Refused,
}

impl Kind {
    /// Classifies a command. `reads` are the commands that the server flags as read-only.
    pub(super) fn classify(head: &RequestHead, reads: &BTreeSet<String>) -> Kind {
        let classify_name = |name: &str| match name {
            name if CONNECTION_COMMANDS.contains(&name) => Some(Kind::Connection),
            "readonly" | "readwrite" => Some(Kind::Mode),
            "subscribe" | "psubscribe" | "ssubscribe" => Some(Kind::Subscribe),
            "unsubscribe" | "punsubscribe" | "sunsubscribe" => Some(Kind::Unsubscribe),
            name if reads.contains(name) || STATUS_COMMANDS.contains(&name) => Some(Kind::Read),
            _ => None,
        };
        let [name, word] = [0, 1].map(|i| String::from_utf8_lossy(head.arg(i)).to_ascii_lowercase());
        classify_name(&name)
            .or_else(|| classify_name(&format!("{name}|{word}")))
            .unwrap_or(Kind::Refused)
    }
}

/// Whether the port takes this command while its reads are current. The master then runs the scripts.
pub(in crate::standby) fn is_allowed(command: &Command<'_>) -> bool {
    let name = &*command.name;
    let is_listed = CONNECTION_COMMANDS.contains(&name)
        || STATUS_COMMANDS.contains(&name.split('|').next().unwrap_or(name));
    let is_other = matches!(name, "readonly" | "readwrite" | "multi" | "exec" | "discard")
        || name.starts_with("command|");
    is_listed || is_other || name.ends_with("subscribe") || command.has_any_flag(&["readonly"])
}

/// Returns the line that refuses a command on this port.
pub(in crate::standby) fn refusal(head: &RequestHead) -> String {
    // A line break in the name would turn the rest into a second reply.
    let name = String::from_utf8_lossy(head.name()).replace(['\r', '\n'], " ");
    format!("-ERR '{name}' is not a read command, and this port serves only reads from a replica")
}

/// Asks the server which commands are reads, and retries until it replies.
pub(super) async fn fetch_read_commands(context: Arc<CellContext>, sender: watch::Sender<BTreeSet<String>>) {
    loop {
        let connect = || Control::connect(&context.env, &context.upstream, PROVE_DEADLINE);
        if let Ok(mut control) = connect().await
            && let Ok(reply @ Value::Array(_)) = fetch_command_table(&mut control, connect()).await
        {
            sender.send_replace(read_commands(&reply));
            return;
        }
        context.env.sleep(ACCEPT_PAUSE).await;
    }
}

/// Returns the read-only commands and subcommands (such as `object|encoding`) that the reply to `COMMAND` lists. The commands in `SCRIPTS`
/// are left out.
fn read_commands(reply: &Value) -> BTreeSet<String> {
    let reads = commands(reply).filter(|command| command.has_any_flag(&["readonly"]));
    let names = reads.map(|command| command.name);
    names.filter(|name| !SCRIPTS.contains(&name.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::entry;

    #[test]
    fn readonly_commands_count_as_reads_except_scripts() {
        let encoding = entry("object|encoding", "readonly", 0, &[]);
        let reads = read_commands(&Value::Array(vec![
            entry("GET", "readonly", 0, &[]),
            entry("set", "write", 0, &[]),
            entry("eval_ro", "readonly", 0, &[]),
            entry("object", "noscript", 0, &[encoding]),
        ]));
        assert_eq!(reads.into_iter().collect::<Vec<_>>(), ["get", "object|encoding"]);
    }
}

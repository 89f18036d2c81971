//! Decides which commands the stale-reads port forwards.

use crate::upstream::{Control, Upstream};
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;
use redoubt_types::limits::{ACCEPT_PAUSE, PROVE_DEADLINE};
use std::collections::BTreeSet;
use tokio::sync::watch;

/// The server flags these scripts as read-only, but a long script would keep it from taking over.
const SCRIPTS: [&str; 3] = ["eval_ro", "evalsha_ro", "fcall_ro"];
/// These commands show the server's role, offsets, key counts or channels, so they count as reads.
const STATUS_COMMANDS: [&str; 3] = ["info", "role", "pubsub"];
const SUBSCRIBE: [&str; 3] = ["subscribe", "psubscribe", "ssubscribe"];
const UNSUBSCRIBE: [&str; 3] = ["unsubscribe", "punsubscribe", "sunsubscribe"];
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
    /// `READONLY` or `READWRITE`. Clients of replicas send them, and Redis knows them only in cluster mode.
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
            name if SUBSCRIBE.contains(&name) => Some(Kind::Subscribe),
            name if UNSUBSCRIBE.contains(&name) => Some(Kind::Unsubscribe),
            name if reads.contains(name) || STATUS_COMMANDS.contains(&name) => Some(Kind::Read),
            _ => None,
        };
        let [name, word] = [0, 1].map(|i| String::from_utf8_lossy(head.arg(i)).to_ascii_lowercase());
        classify_name(&name)
            .or_else(|| classify_name(&format!("{name}|{word}")))
            .unwrap_or(Kind::Refused)
    }
}

/// Asks the server which commands are reads, and retries until it replies.
pub(super) async fn fetch_read_commands(
    env: Env,
    upstream: Upstream,
    sender: watch::Sender<BTreeSet<String>>,
) {
    loop {
        if let Ok(mut control) = Control::connect(&env, &upstream, PROVE_DEADLINE).await
            && let Ok(Value::Array(commands)) = control.call(&[b"COMMAND"], PROVE_DEADLINE).await
        {
            let mut reads = BTreeSet::new();
            commands.iter().for_each(|command| add_reads(command, &mut reads));
            sender.send_replace(reads);
            return;
        }
        env.sleep(ACCEPT_PAUSE).await;
    }
}

/// Adds `command`, one entry of COMMAND's reply, to `reads` if it is read-only. Does the same for its subcommands (`object|encoding`).
fn add_reads(command: &Value, reads: &mut BTreeSet<String>) {
    let parts = command.as_array().unwrap_or_default();
    let name = parts.first().and_then(Value::as_str).map(str::to_ascii_lowercase);
    let flags = parts.get(2).and_then(Value::as_array).unwrap_or_default();
    if let Some(name) = name
        && flags.iter().any(|flag| flag.as_str() == Some("readonly"))
        && !SCRIPTS.contains(&&*name)
    {
        reads.insert(name);
    }
    let subcommands = parts.get(9).and_then(Value::as_array).unwrap_or_default();
    subcommands.iter().for_each(|command| add_reads(command, reads));
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn readonly_commands_count_as_reads_except_scripts() {
        let text = |text: &str| Value::Bulk(Bytes::copy_from_slice(text.as_bytes()));
        let command = |name: &str, flag: &str, more: Vec<Value>| {
            let mut parts = vec![text(name), Value::Int(2), Value::Array(vec![text(flag)])];
            parts.extend((3..9).map(|_| Value::Null));
            parts.push(Value::Array(more));
            Value::Array(parts)
        };
        let encoding = command("object|encoding", "readonly", Vec::new());
        let mut reads = BTreeSet::new();
        for command in [
            command("GET", "readonly", Vec::new()),
            command("set", "write", Vec::new()),
            command("eval_ro", "readonly", Vec::new()),
            command("object", "noscript", vec![encoding]),
        ] {
            add_reads(&command, &mut reads);
        }
        assert_eq!(reads.into_iter().collect::<Vec<_>>(), ["get", "object|encoding"]);
    }
}

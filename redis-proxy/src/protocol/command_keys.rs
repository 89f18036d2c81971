//! Decides which commands touch only the keys that they name.
//!
//! The decision uses the server's command table (`COMMAND`). If the table does not show that a command names all its keys, the command is
//! *unclear* and counts as touching every key (H21). Examples are modules' commands, scripts, commands on a whole database, and reads with
//! incomplete key specifications. This module does no I/O.

use crate::protocol::command_table::{Command, CommandMap};
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;

/// The keys that a command of the replication stream can touch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Only keys among its arguments.
    Named,
    /// No key.
    Nothing,
    /// Any key.
    Unclear,
}

/// Commands of the stream that touch no key. Most of them only control the stream.
const KEYLESS_COMMANDS: &[&str] = &[
    "exec", "multi", "ping", "publish", "replconf", "select", "spublish",
];
/// Read commands whose reply may depend on more than the values of their keys. `PFCOUNT` also depends on a count that the server caches.
/// The server updates that cache without sending a separate write in the replication stream.
const READS_BEYOND_KEYS: &[&str] = &["pfcount"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyAccess {
    Reads,
    Writes,
}

/// The server's commands that name all their keys.
#[derive(Clone, Debug, Default)]
pub struct KeyedCommands {
    commands: CommandMap<KeyAccess>,
}

impl KeyedCommands {
    /// Builds the table from the reply to `COMMAND`. A command whose entry can't be parsed is unclear.
    pub fn of(reply: &Value) -> Self {
        KeyedCommands {
            commands: CommandMap::from_reply(reply, kind_of),
        }
    }

    /// Returns the keys that this command of the stream can touch.
    pub fn effect(&self, args: &[&[u8]]) -> Effect {
        let [name, rest @ ..] = args else {
            return Effect::Unclear;
        };
        if KEYLESS_COMMANDS
            .iter()
            .any(|n| name.eq_ignore_ascii_case(n.as_bytes()))
        {
            return Effect::Nothing;
        }
        match self.commands.get(name, rest.first().copied()) {
            Some(KeyAccess::Writes) => Effect::Named,
            _ => Effect::Unclear,
        }
    }

    /// Whether a client's command is a read whose reply depends only on the keys that it names.
    pub fn reads_only_named(&self, head: &RequestHead) -> bool {
        let subcommand = (head.arg_count > 1).then(|| head.arg(1));
        self.commands.get(head.name(), subcommand) == Some(KeyAccess::Reads)
    }
}

/// Returns whether a command reads or writes the keys that it names. Returns `None` if it may touch other keys, or names no key.
fn kind_of(command: &Command<'_>) -> Option<KeyAccess> {
    /// With these flags, a read may use keys that its argument positions don't show.
    const HIDDEN_KEY_FLAGS: &[&str] = &["movablekeys", "module", "blocking", "may_replicate"];
    let specifications = command.key_specifications();
    let unclear = command.has_any_flag(&["module"]) || specifications.iter().any(is_inexact_key_spec);
    if command.fixed_first_key().is_none() || unclear {
        None
    } else if command.has_any_flag(&["write"]) {
        // All arguments of a write count as keys, so their positions don't matter.
        Some(KeyAccess::Writes)
    } else {
        let reads = command.has_any_flag(&["readonly"])
            && !command.has_any_flag(HIDDEN_KEY_FLAGS)
            && !READS_BEYOND_KEYS.contains(&&*command.name);
        reads.then_some(KeyAccess::Reads)
    }
}

/// Whether a key specification includes an argument that is not a key, or omits some keys.
fn is_inexact_key_spec(spec: &Value) -> bool {
    let fields = spec.as_array().unwrap_or_default();
    let at = fields.iter().position(|f| f.as_str() == Some("flags"));
    let flags = at.and_then(|at| fields.get(at + 1)).and_then(Value::as_array);
    let mut flags = flags.unwrap_or_default().iter().filter_map(Value::as_str);
    flags.any(|flag| flag.eq_ignore_ascii_case("not_key") || flag.eq_ignore_ascii_case("incomplete"))
}

#[cfg(test)]
pub(crate) mod tests;

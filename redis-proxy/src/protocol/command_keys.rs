//! Decides which commands touch only the keys that they name.
//!
//! The decision uses the server's command table (`COMMAND`). If the table does not show that a command names all its keys, the command is
//! *unclear* and counts as touching every key (H21). Examples are modules' commands, scripts, commands on a whole database, and reads with
//! incomplete key specifications. This module does no I/O.

use redoubt_resp::command_table::{CommandInfo, CommandTable, Fact, Facts, is_known};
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

/// The server's commands that name all their keys.
#[derive(Clone, Debug, Default)]
pub struct KeyedCommands(pub(crate) CommandTable);

impl KeyedCommands {
    /// Builds the table from the reply to `COMMAND`. A command whose entry can't be parsed is unclear.
    pub fn of(reply: &Value) -> Self {
        KeyedCommands(CommandTable::from_reply(reply))
    }

    /// Returns the keys that this command of the stream can touch.
    pub fn effect(&self, args: &[&[u8]]) -> Effect {
        let [name, rest @ ..] = args else {
            return Effect::Unclear;
        };
        if Facts::of_name(name).has_any(&[Fact::Framing, Fact::Housekeeping, Fact::Publishes]) {
            return Effect::Nothing;
        }
        match self.0.find(name, rest.first().copied().unwrap_or_default()) {
            // All arguments of a write count as keys, so their positions don't matter.
            Some(command) if command.is_write && has_clear_keys(command) => Effect::Named,
            _ => Effect::Unclear,
        }
    }

    /// Whether this is a later server's write that names no key. It may delete keys of any slot, as a flush does.
    pub(crate) fn is_unknown_without_keys(&self, args: &[&[u8]]) -> bool {
        let arg = |at: usize| args.get(at).copied().unwrap_or_default();
        self.0.find(arg(0), arg(1)).is_some_and(|command| {
            !command.keys.has_leading() && !command.is_module && !is_known(command.name.as_bytes())
        })
    }

    /// Whether a client's command is a read whose reply depends only on the keys that it names.
    pub(crate) fn reads_only_named(&self, head: &RequestHead) -> bool {
        self.0
            .find(head.name(), head.arg(1))
            .is_some_and(reads_only_named)
    }
}

/// Whether the command is built in, and the server describes its keys exactly.
fn has_clear_keys(command: &CommandInfo) -> bool {
    command.keys.is_fixed_and_exact() && !command.is_module
}

/// Whether the command is a read whose reply depends only on the keys in its fixed range.
pub(crate) fn reads_only_named(command: &CommandInfo) -> bool {
    // `PFCOUNT` may replicate. Its reply depends on a count that the server caches in the value.
    let may_use_other_keys = command.has_movable_keys || command.is_blocking || command.may_replicate;
    command.is_readonly && !command.is_write && has_clear_keys(command) && !may_use_other_keys
}

#[cfg(test)]
pub(crate) mod tests;

//! Decides which commands may share a connection with other clients' commands.
//!
//! It uses the server's command table (`COMMAND`, read when a session begins) and a command's head. A command is *plain* if it neither
//! needs nor sets state on its connection, never blocks, and has exactly one reply. An unknown command is not plain. This module must not
//! know a connection.

use crate::client::protocol::is_plain_name;
use crate::commands::{ByName, Command};
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;

/// Commands that are plain although their flags don't show it. They touch only data, or nothing at all.
const ALSO: &[&str] = &[
    "echo",
    "eval",
    "eval_ro",
    "evalsha",
    "evalsha_ro",
    "fcall",
    "fcall_ro",
    "ping",
    "publish",
    "spublish",
    "time",
];
/// A plain command has one of these flags.
const TOUCHES: &[&str] = &["readonly", "write"];
/// A plain command has none of these flags.
const UNFIT: &[&str] = &["admin", "blocking", "module", "noscript", "pubsub"];

/// The kind of connection that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fit {
    /// The command may use a shared connection.
    Plain,
    /// The proxy must remember the client's name, library or version.
    Names,
    /// The connection must close.
    Quits,
    /// A dedicated connection.
    Needs,
}

/// The server's commands, each with the kind of connection that it needs.
#[derive(Clone, Debug, Default)]
pub struct Plain {
    /// A command that has subcommands is listed only through them.
    commands: ByName<Fit>,
}

impl Plain {
    /// Builds the table from the reply to `COMMAND`. A command whose entry can't be parsed is not plain.
    pub fn of(answer: &Value) -> Self {
        let fit = |command: &Command<'_>| (!command.has_subcommands()).then(|| fit_of(command));
        Plain {
            commands: ByName::of(answer, fit),
        }
    }

    /// Whether nothing is known to be plain.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Whether the server has this subcommand, given in lower case as `command|subcommand`.
    pub fn knows(&self, name: &str) -> bool {
        self.commands.has(name)
    }

    /// Returns what this command needs from its connection.
    pub fn fit(&self, head: &RequestHead) -> Fit {
        let subcommand = (head.arg_count > 1).then(|| head.arg(1));
        let fit = self.commands.get(head.name(), subcommand).unwrap_or(Fit::Needs);
        match fit {
            Fit::Names if !names_well(head) => Fit::Needs,
            // A shared connection is always in database 0.
            Fit::Needs if head.is(0, "select") && head.arg_count == 2 && head.is(1, "0") => Fit::Plain,
            Fit::Quits if head.arg_count != 1 => Fit::Needs,
            fit => fit,
        }
    }
}

fn fit_of(command: &Command<'_>) -> Fit {
    match &*command.name {
        "client|setname" | "client|setinfo" => Fit::Names,
        "quit" => Fit::Quits,
        // On newer servers these commands block the connection until the keys are deleted.
        "flushall" | "flushdb" | "sflush" => Fit::Needs,
        name if ALSO.contains(&name) => Fit::Plain,
        _ if command.has_any(TOUCHES) && !command.has_any(UNFIT) => Fit::Plain,
        _ => Fit::Needs,
    }
}

/// Whether every server accepts this `CLIENT SETNAME` or `SETINFO`. Any other form goes to the server, which may refuse it.
fn names_well(head: &RequestHead) -> bool {
    let value = match () {
        () if head.is(1, "setname") && head.arg_count == 3 => head.arg(2),
        () if head.is(1, "setinfo")
            && head.arg_count == 4
            && (head.is(2, "lib-name") || head.is(2, "lib-ver")) =>
        {
            head.arg(3)
        }
        () => return false,
    };
    !head.is_partial() && is_plain_name(value)
}

#[cfg(test)]
mod tests;

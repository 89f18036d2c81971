//! Decides which commands may share a connection with other clients' commands.
//!
//! The decision uses the server's command table (`COMMAND`, read when a session begins) and the command's head (its name and first
//! arguments). A command is *plain* if it neither needs nor sets state on its connection, never blocks, and has exactly one reply. Plain
//! commands may share a connection. An unknown command is not plain, except an unknown subcommand of `CLIENT`. This module does no I/O.

use crate::protocol::resp_version::is_plain_name;
use crate::serve::rewrite::cursors::cursor_position;
use crate::session::client_limits::ClientLimits;
use redoubt_resp::command_table::{CommandInfo, CommandTable, Fact};
use redoubt_resp::request::{Name, RequestHead};
use std::sync::Arc;

/// The kind of connection that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionNeed {
    /// The command may use a shared connection.
    Plain,
    /// The command sets the client's name, library name or library version. The proxy must remember that value.
    Names,
    /// The connection must close.
    Quits,
    /// The command needs a dedicated connection.
    Needs,
}

/// Knows the kind of connection that each of the server's commands needs.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShareableCommands {
    commands: CommandTable,
    users: Users,
    /// Whether scans need a dedicated connection, which tags their cursors.
    tags_cursors: bool,
    limits: Arc<ClientLimits>,
}

/// The clients of the connection that a table applies to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Users {
    /// The clients that have not logged in and use database 0.
    #[default]
    Anonymous,
    /// No client may use the connection.
    Nobody,
    /// The clients of a group. They set their names and their database on their dedicated connections, where the server checks their rights.
    Group,
}

impl ShareableCommands {
    /// Builds the table from the reply to `COMMAND`. A command whose entry can't be parsed is not plain.
    #[cfg(test)]
    pub(crate) fn from_command_reply(reply: &redoubt_resp::reply::Value) -> Self {
        Self::new(CommandTable::from_reply(reply))
    }

    pub(super) fn new(commands: CommandTable) -> Self {
        ShareableCommands {
            commands,
            ..Self::default()
        }
    }

    /// Returns the table for a session, which tags the cursors of scans, and whose server has these `limits`.
    pub(super) fn for_session(self, limits: Arc<ClientLimits>) -> Self {
        ShareableCommands {
            tags_cursors: true,
            limits,
            ..self
        }
    }

    /// Whether the server's limits keep all clients from sharing for now.
    pub(crate) fn is_suspended(&self) -> bool {
        self.limits.limits_replies()
    }

    /// Returns the table for a connection that no client may use.
    pub(super) fn for_nobody(self) -> Self {
        ShareableCommands {
            users: Users::Nobody,
            ..self
        }
    }

    /// Returns the table for the connection of a group.
    pub(super) fn for_group(&self) -> Self {
        ShareableCommands {
            users: Users::Group,
            ..self.clone()
        }
    }

    /// Whether the table lets no command use the shared connection.
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty() || self.users == Users::Nobody
    }

    /// Whether the table was built from a server's commands.
    pub(crate) fn knows_commands(&self) -> bool {
        !self.commands.is_empty()
    }

    /// Whether the server has this subcommand, given in lower case as `command|subcommand`.
    pub(crate) fn knows(&self, name: &str) -> bool {
        self.commands
            .get(name.as_bytes())
            .is_some_and(|command| !command.has_subcommands)
    }

    /// Returns what this command needs from its connection.
    pub(crate) fn connection_need(&self, head: &RequestHead) -> ConnectionNeed {
        match (self.users, self.anonymous_need(head)) {
            _ if self.is_suspended() => ConnectionNeed::Needs,
            (Users::Nobody, _) | (Users::Group, ConnectionNeed::Names) => ConnectionNeed::Needs,
            (Users::Group, _) if head.command == Name::Select => ConnectionNeed::Needs,
            (_, need) => need,
        }
    }

    /// Returns what this command would need if anonymous clients could share a connection.
    pub(crate) fn anonymous_need(&self, head: &RequestHead) -> ConnectionNeed {
        let command = self.commands.find(head.name(), head.arg(1));
        let is_scan = command.is_some_and(|command| cursor_position(command.facts).is_some());
        let need = command.map(need_of).or_else(|| {
            self.is_unknown_client_command(head)
                .then_some(ConnectionNeed::Plain)
        });
        match need.unwrap_or(ConnectionNeed::Needs) {
            ConnectionNeed::Names if !is_valid_name_command(head) => ConnectionNeed::Needs,
            // The connection of anonymous clients is always in database 0.
            ConnectionNeed::Needs if head.is_subcommand(Name::Select, "0") && head.arg_count == 2 => {
                ConnectionNeed::Plain
            }
            ConnectionNeed::Plain if self.tags_cursors && is_scan => ConnectionNeed::Needs,
            ConnectionNeed::Quits if head.arg_count != 1 => ConnectionNeed::Needs,
            need => need,
        }
    }

    /// Whether a command that the table lacks is a subcommand of `CLIENT`. Libraries try such subcommands when they connect. The server
    /// refuses them, so they leave no state. A server could find a known name in a word with other characters, such as a NUL.
    fn is_unknown_client_command(&self, head: &RequestHead) -> bool {
        let is_word = |arg: &[u8]| {
            arg.iter()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte))
        };
        let is_subcommand = head.command == Name::Client && head.arg_count > 1;
        is_subcommand && is_word(head.arg(1)) && self.knows("client|setname")
    }
}

fn need_of(command: &CommandInfo) -> ConnectionNeed {
    let is_unshareable = command.is_admin
        || command.is_blocking
        || command.is_module
        || command.is_noscript
        || command.is_pubsub;
    match &*command.name {
        "client|setname" | "client|setinfo" => ConnectionNeed::Names,
        "quit" => ConnectionNeed::Quits,
        _ if command.facts.has(Fact::Flushes) => ConnectionNeed::Needs,
        _ if (command.is_readonly || command.is_write) && !is_unshareable => ConnectionNeed::Plain,
        // These commands touch only data, or nothing at all, although their flags don't show it.
        _ if command
            .facts
            .has_any(&[Fact::RunsScript, Fact::NoData, Fact::Publishes]) =>
        {
            ConnectionNeed::Plain
        }
        _ => ConnectionNeed::Needs,
    }
}

/// Whether this `CLIENT SETNAME` or `CLIENT SETINFO` has a form that all servers accept. The proxy forwards any other form to the server,
/// which may refuse it.
fn is_valid_name_command(head: &RequestHead) -> bool {
    let names_library = head.is(2, "lib-name") || head.is(2, "lib-ver");
    let value = match head.arg_count {
        3 if head.is(1, "setname") => head.arg(2),
        4 if head.is(1, "setinfo") && names_library => head.arg(3),
        _ => return false,
    };
    !head.is_partial() && is_plain_name(value)
}

#[cfg(test)]
mod tests;

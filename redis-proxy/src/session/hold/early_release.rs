//! Decides which replies reveal nothing about the data. The proxy may send such replies to clients while a script keeps the server busy.
//!
//! Normally a reply waits for a *barrier*: a query for the server's stream offset, which shows how much the journal must commit first. A
//! busy server refuses barriers for as long as the script runs. It refuses nearly every command at once (`-BUSY …`), but lets clients
//! authenticate, begin transactions and kill the script. The client that kills the script must get its replies, and all other clients must
//! learn that the server is busy. So the proxy sends some replies without waiting for a barrier. None of these replies depends on any data,
//! committed or uncommitted. This module only classifies commands and replies: it must do no I/O, and must not depend on whether the server
//! is busy.
//!
//! **A reply's text proves nothing by itself.** A script can return something that looks like a refusal:
//!
//! ```text
//!  EVAL "redis.call('SET', 'k', 1) return redis.error_reply('BUSY Redis is busy running a script. …')" 0
//! ```
//!
//! This script has written a key, and the reply shows the script's author that the write happened. So the proxy also considers the command.
//! Such an error proves that the command was not executed only if the command is built in and runs no script.
//!
//! Inside a transaction nothing is executed before EXEC, not even a script, so the replies before EXEC reveal nothing. Only the reply to
//! MULTI proves that a transaction has begun.

use crate::protocol::transaction::Boundary;
use redoubt_env::planted;
use redoubt_resp::command_table::{CommandTable, Fact};
use redoubt_resp::reply::Value;
use redoubt_resp::request::{Name, RequestHead};

/// The errors with which a server refuses a command before executing it. None of them depends on data.
const REFUSALS: &[&[u8]] = &[
    b"-BUSY ",
    b"-NOAUTH ",
    b"-NOPERM ",
    b"-ERR unknown command",
    b"-ERR unknown subcommand",
    b"-ERR Unknown subcommand",
    b"-ERR wrong number of arguments for ",
];
/// A busy server refuses `EXEC` with this error, before it checks any condition.
const BUSY_EXEC: &[u8] = b"-EXECABORT Transaction discarded because of: BUSY ";

/// The kind of a command, which determines what its reply can reveal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A command about the connection or a running script, or one that the proxy refuses. Its reply shows no data.
    NoData,
    /// A built-in command that changes no data.
    Read,
    /// Any other built-in command.
    Command,
    /// A command that can return any reply: a script, a function or a module's command.
    Anything,
    /// The start of a transaction.
    Multi,
    /// The end of a transaction, which executes it.
    Exec,
    /// An `EXEC` with conditions on keys, such as `IFEQ` of Valkey 9.2. Its error can show a key's type.
    ConditionalExec,
    /// The end of a transaction, which discards it.
    Discard,
}

/// Whether a complete reply certainly means that the server itself refused to execute the command. Use it only outside a transaction.
pub fn is_certain_refusal(kind: RequestKind, reply: &[u8]) -> bool {
    let is_from_server = match kind {
        RequestKind::NoData | RequestKind::Read | RequestKind::Command => true,
        _ => planted::on("h25_any_busy_is_the_servers"),
    };
    is_from_server && reply.first() == Some(&b'-') && REFUSALS.iter().any(|begin| reply.starts_with(begin))
}

/// Whether this command's reply comes from a client's script.
pub fn runs_script(head: &RequestHead) -> bool {
    head.facts().has(Fact::RunsScript)
}

/// Whether the command kills the running script. A busy server accepts such a command.
pub(crate) fn kills_script(head: &RequestHead) -> bool {
    matches!(head.command, Name::Script | Name::Function) && head.is(1, "kill")
}

/// Knows which commands get their replies from the server itself, and not from a script or module.
#[derive(Clone, Debug, Default)]
pub struct ServerCommands(pub(crate) CommandTable);

impl ServerCommands {
    /// Builds the table from the reply to `COMMAND`. If a command's entry can't be parsed, the proxy assumes that the command can return
    /// any reply.
    pub fn of(reply: &Value) -> Self {
        ServerCommands(CommandTable::from_reply(reply))
    }

    /// Returns the kind of this command.
    pub fn kind_of(&self, head: &RequestHead) -> RequestKind {
        use Name::{Auth, Hello, Quit, Unwatch, Watch};
        match Boundary::of(head) {
            Some(Boundary::Multi) => RequestKind::Multi,
            Some(Boundary::Exec) if head.arg_count > 1 => RequestKind::ConditionalExec,
            Some(Boundary::Exec) => RequestKind::Exec,
            Some(Boundary::Discard) => RequestKind::Discard,
            None if matches!(head.command, Auth | Hello | Quit | Unwatch | Watch) => RequestKind::NoData,
            None if kills_script(head) => RequestKind::NoData,
            // Unlike the other `NoData` replies, the reply to `FUNCTION STATS` shows some data: information about the stored functions. So
            // `Replies` holds this reply back while a change to the functions is uncommitted.
            None if head.is_subcommand(Name::Function, "stats") => RequestKind::NoData,
            None => match self
                .0
                .get(head.name())
                .filter(|it| !it.is_module && !it.facts.has(Fact::RunsScript))
            {
                Some(command) if command.is_readonly => RequestKind::Read,
                Some(_) => RequestKind::Command,
                None => RequestKind::Anything,
            },
        }
    }
}

/// The properties of a reply that follow from its command and its text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplyClass {
    /// Whether the reply is independent of all data in the server.
    pub reveals_nothing: bool,
    /// Whether the command may have changed data.
    pub changes: bool,
}

impl ReplyClass {
    /// The properties to assume for a reply whose command is unknown.
    pub(crate) const ANYTHING: ReplyClass = ReplyClass {
        reveals_nothing: false,
        changes: true,
    };
}

impl RequestKind {
    /// Whether `reply` shows that no transaction is open, although this command is no boundary. The command may be a renamed one.
    pub(crate) fn ends_transaction(self, reply: &[u8]) -> bool {
        let is_queued = matches!(reply.first(), Some(b'-' | b'!')) || reply.starts_with(b"+QUEUED\r\n");
        matches!(self, Self::Read | Self::Command | Self::Anything)
            && (!is_queued || reply.starts_with(b"-EXECABORT"))
    }

    /// Classifies the complete `reply` to this command. `in_transaction` says whether a transaction was open before it.
    pub(crate) fn classify(self, in_transaction: bool, reply: &[u8]) -> ReplyClass {
        let is_queued = in_transaction && !self.ends_transaction(reply);
        ReplyClass {
            reveals_nothing: match self {
                // `NOTBUSY` reveals that the script has ended.
                Self::NoData => !reply.starts_with(b"-NOTBUSY"),
                Self::Read | Self::Command | Self::Anything => is_queued || is_certain_refusal(self, reply),
                Self::Multi | Self::Discard => true,
                // An error means that `EXEC` has executed nothing, because the replies of executed commands come inside an array.
                Self::Exec => reply.starts_with(b"-"),
                Self::ConditionalExec => reply.starts_with(BUSY_EXEC),
            },
            changes: matches!(self, Self::Exec | Self::ConditionalExec)
                || (matches!(self, Self::Command | Self::Anything) && !is_queued),
        }
    }
}

#[cfg(test)]
mod tests;

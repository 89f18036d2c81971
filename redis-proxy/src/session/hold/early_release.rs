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

use crate::protocol::transaction::{Boundary, TransactionState};
use redoubt_env::planted;
use redoubt_resp::command_table::{CommandTable, Fact};
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;
use std::collections::VecDeque;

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
    (head.is(0, "script") || head.is(0, "function")) && head.is(1, "kill")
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
        let is = |word: &str| head.is(0, word);
        match Boundary::of(head) {
            Some(Boundary::Multi) => RequestKind::Multi,
            Some(Boundary::Exec) => RequestKind::Exec,
            Some(Boundary::Discard) => RequestKind::Discard,
            None if is("auth") || is("hello") || is("quit") || is("unwatch") || is("watch") => {
                RequestKind::NoData
            }
            None if kills_script(head) => RequestKind::NoData,
            // Unlike the other `NoData` replies, the reply to `FUNCTION STATS` shows some data: information about the stored functions. So
            // `Replies` holds this reply back while a change to the functions is uncommitted.
            None if is("function") && head.is(1, "stats") => RequestKind::NoData,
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

/// The commands of one connection that still wait for their replies.
#[derive(Debug, Default)]
pub struct ExpectedReplies {
    pending: VecDeque<RequestKind>,
    transaction: TransactionState,
    /// Whether replies can no longer be matched to commands.
    is_out_of_step: bool,
}

impl ExpectedReplies {
    /// Records a command that was sent and has exactly one reply.
    pub fn ask(&mut self, kind: RequestKind) {
        if !self.is_out_of_step {
            self.pending.push_back(kind);
        }
    }

    /// Stops matching replies to commands. Call it when the client sends a command whose number of replies is unknown.
    pub(crate) fn lose_count(&mut self) {
        *self = ExpectedReplies {
            is_out_of_step: true,
            ..ExpectedReplies::default()
        };
    }

    /// Records that the connection starts inside a transaction.
    pub(crate) fn begun_in_multi(&mut self) {
        self.transaction.record(Boundary::Multi, false);
    }

    /// Classifies the next complete reply, which must not be a push.
    pub(crate) fn classify_reply(&mut self, reply: &[u8]) -> ReplyClass {
        let Some(kind) = self.pending.pop_front() else {
            return ReplyClass::ANYTHING;
        };
        let changes = self.changes(kind);
        ReplyClass {
            reveals_nothing: self.reveals_nothing(kind, reply),
            changes,
        }
    }

    /// Classifies the next reply, of which only the start has arrived.
    pub fn begins(&self) -> ReplyClass {
        let changes = self.pending.front().is_none_or(|kind| self.changes(*kind));
        ReplyClass {
            reveals_nothing: false,
            changes,
        }
    }

    fn changes(&self, kind: RequestKind) -> bool {
        match kind {
            RequestKind::Exec => true,
            // Inside a transaction these commands are only queued.
            RequestKind::Command | RequestKind::Anything => !self.transaction.is_open(),
            RequestKind::NoData | RequestKind::Read | RequestKind::Multi | RequestKind::Discard => false,
        }
    }

    fn reveals_nothing(&mut self, kind: RequestKind, reply: &[u8]) -> bool {
        let is_error = reply.starts_with(b"-");
        let boundary = match kind {
            // `NOTBUSY` reveals that the script has ended, so it does not count as a reply that reveals nothing.
            RequestKind::NoData => return !reply.starts_with(b"-NOTBUSY"),
            RequestKind::Read | RequestKind::Command | RequestKind::Anything => {
                // A renamed command may have ended the transaction.
                if !(is_error || reply.starts_with(b"+QUEUED\r\n")) || reply.starts_with(b"-EXECABORT") {
                    self.transaction.record(Boundary::Exec, is_error);
                }
                return self.transaction.is_open() || is_certain_refusal(kind, reply);
            }
            RequestKind::Multi => Boundary::Multi,
            RequestKind::Exec => Boundary::Exec,
            RequestKind::Discard => Boundary::Discard,
        };
        self.transaction.record(boundary, is_error);
        // An error means that `EXEC` has executed nothing, because the replies of executed commands come inside an array.
        is_error || boundary != Boundary::Exec
    }
}

#[cfg(test)]
mod tests;

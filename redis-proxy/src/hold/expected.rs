//! Decides which replies reveal nothing about the data, and so may leave while a script keeps the server busy.
//!
//! A busy server refuses barriers for as long as the script runs. It refuses nearly every command at once (`-BUSY …`), but lets clients
//! authenticate, begin transactions and kill the script. The client that kills the script must get its replies, and all other clients must
//! learn that the server is busy. So some replies leave without a barrier. None of them depends on data, whether uncommitted or not. This
//! module must not know a connection, or whether the server is busy.
//!
//! **A reply's text proves nothing by itself.** A script can return something that looks like a refusal:
//!
//! ```text
//!  EVAL "redis.call('SET', 'k', 1) return redis.error_reply('BUSY Redis is busy running a script. …')" 0
//! ```
//!
//! This script has written, and its author can conclude that from the reply. So the proxy also considers the command. Only for a built-in
//! command that runs no script does such an error prove that the command was not executed.
//!
//! Inside a transaction nothing is executed before EXEC, not even a script. A sent MULTI does not prove that a transaction has begun,
//! because the user may lack the permission for it. Only the reply to MULTI proves it.

use crate::commands::{ByName, Command};
use redoubt_env::planted;
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;
use std::collections::VecDeque;

/// The commands whose replies come from a client's script.
const SCRIPTS: &[&str] = &["eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"];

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
pub enum Asked {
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
pub fn is_certain_refusal(asked: Asked, answer: &[u8]) -> bool {
    let is_servers = match asked {
        Asked::NoData | Asked::Read | Asked::Command => true,
        _ => planted::on("h25_any_busy_is_the_servers"),
    };
    is_servers && answer.first() == Some(&b'-') && REFUSALS.iter().any(|begin| answer.starts_with(begin))
}

/// Whether this command's reply comes from a client's script.
pub fn runs_script(head: &RequestHead) -> bool {
    SCRIPTS.iter().any(|name| head.is(0, name))
}

/// The commands whose replies come from the server itself, and not from a script or module.
#[derive(Clone, Debug, Default)]
pub struct ServerCommands {
    /// Maps each of these commands to whether it is read-only.
    own: ByName<bool>,
}

impl ServerCommands {
    /// Builds the table from the reply to `COMMAND`. A command whose entry can't be parsed counts as able to return anything.
    pub fn of(answer: &Value) -> Self {
        let own = |command: &Command<'_>| {
            let speaks = SCRIPTS.contains(&command.name.as_str()) || command.has_any(&["module"]);
            (!speaks).then(|| command.has_any(&["readonly"]))
        };
        ServerCommands {
            own: ByName::of(answer, own),
        }
    }

    /// Returns the kind of this command.
    pub fn asked(&self, head: &RequestHead) -> Asked {
        let is = |word: &str| head.is(0, word);
        match () {
            () if is("multi") => Asked::Multi,
            () if is("exec") => Asked::Exec,
            () if is("discard") || is("reset") => Asked::Discard,
            () if ["auth", "hello", "quit", "unwatch", "watch"]
                .iter()
                .any(|w| is(w)) =>
            {
                Asked::NoData
            }
            () if (is("script") || is("function")) && head.is(1, "kill") => Asked::NoData,
            // This reply does show the functions, so `Replies` holds it while a change to the functions is uncommitted.
            () if is("function") && head.is(1, "stats") => Asked::NoData,
            () => match self.own.get(head.name(), None) {
                Some(true) => Asked::Read,
                Some(false) => Asked::Command,
                None => Asked::Anything,
            },
        }
    }
}

/// The properties of a reply that follow from its command and its text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Answered {
    /// Whether the reply is independent of all data in the server.
    pub reveals_nothing: bool,
    /// Whether the command may have changed data.
    pub changes: bool,
}

impl Answered {
    /// The properties to assume for a reply whose command is unknown.
    pub const ANYTHING: Answered = Answered {
        reveals_nothing: false,
        changes: true,
    };
}

/// The commands that a connection's next replies belong to.
#[derive(Debug, Default)]
pub struct Expected {
    asked: VecDeque<Asked>,
    /// Whether the server has confirmed that a transaction is open.
    in_multi: bool,
    /// Whether replies can no longer be matched to commands.
    lost: bool,
}

impl Expected {
    /// Records a command that was sent and has exactly one reply.
    pub fn ask(&mut self, asked: Asked) {
        if !self.lost {
            self.asked.push_back(asked);
        }
    }

    /// Stops matching replies to commands, because a command may have any number of replies.
    pub fn lose_count(&mut self) {
        *self = Expected {
            lost: true,
            ..Expected::default()
        };
    }

    /// Records that the connection starts inside a transaction.
    pub fn begun_in_multi(&mut self) {
        self.in_multi = true;
    }

    /// Classifies the next complete reply, which must not be a push.
    pub fn answered(&mut self, answer: &[u8]) -> Answered {
        let Some(asked) = self.asked.pop_front() else {
            return Answered::ANYTHING;
        };
        let changes = self.changes(asked);
        Answered {
            reveals_nothing: self.reveals_nothing(asked, answer),
            changes,
        }
    }

    /// Classifies the next reply, of which only the start has arrived.
    pub fn begins(&self) -> Answered {
        let changes = self.asked.front().is_none_or(|asked| self.changes(*asked));
        Answered {
            reveals_nothing: false,
            changes,
        }
    }

    fn changes(&self, asked: Asked) -> bool {
        match asked {
            Asked::Exec => true,
            // Inside a transaction these commands are only queued.
            Asked::Command | Asked::Anything => !self.in_multi,
            Asked::NoData | Asked::Read | Asked::Multi | Asked::Discard => false,
        }
    }

    fn reveals_nothing(&mut self, asked: Asked, answer: &[u8]) -> bool {
        match asked {
            // `NOTBUSY` reveals that the script has ended.
            Asked::NoData => !answer.starts_with(b"-NOTBUSY"),
            Asked::Read | Asked::Command | Asked::Anything => {
                // A reply that is neither QUEUED nor an error means that no transaction is open. A renamed command may have ended it.
                self.in_multi &= answer.starts_with(b"+QUEUED\r\n") || answer.starts_with(b"-");
                self.in_multi || is_certain_refusal(asked, answer)
            }
            Asked::Multi => {
                self.in_multi |= answer.starts_with(b"+OK");
                true
            }
            Asked::Discard => {
                self.in_multi = false;
                true
            }
            Asked::Exec => {
                self.in_multi = false;
                // An error means that nothing was executed, because the replies of executed commands come inside an array.
                answer.starts_with(b"-")
            }
        }
    }
}

#[cfg(test)]
mod tests;

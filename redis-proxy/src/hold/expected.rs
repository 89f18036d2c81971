//! Which answers reveal nothing, so that they may leave while a script keeps the server busy.
//!
//! A server that is busy gives no fence, for as long as that takes. It refuses nearly every command at once (`-BUSY …`), and
//! lets clients authenticate, begin transactions and end the script. Whoever is to end it must be heard, and everybody else
//! is to know what goes on. This decides which of a connection's answers may leave then without a fence. Promises that none
//! of them depends on data: neither on what the journal may still lose, nor on anything else that a command has read or
//! written. Must not know a connection, or whether the server is busy.
//!
//! **An answer's words prove nothing by themselves.** A script may return what looks like a refusal:
//!
//! ```text
//!  EVAL "redis.call('SET', 'k', 1) return redis.error_reply('BUSY Redis is busy running a script. …')" 0
//! ```
//!
//! It has written, and its answer tells so to whoever made it up. So it counts what was asked, too: only of the server's own commands,
//! other than those that run scripts, is such an error the server's, and says that the command was not executed. In a
//! transaction nothing is executed before EXEC, a script neither; that one has begun is known only from the answer to MULTI, which a
//! user may not be allowed.

use crate::commands::{ByName, Command};
use redoubt_env::planted;
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;
use std::collections::VecDeque;

/// Commands whose answers are whatever a client's script says.
const SCRIPTS: &[&str] = &["eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro"];

/// How a server refuses a command before it is executed. None of these depends on data.
const REFUSALS: &[&[u8]] = &[
    b"-BUSY ",
    b"-NOAUTH ",
    b"-NOPERM ",
    b"-ERR unknown command",
    b"-ERR unknown subcommand",
    b"-ERR Unknown subcommand",
    b"-ERR wrong number of arguments for ",
];

/// What was asked, as far as it matters for what an answer can reveal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    /// Something about the connection or a running script, or what the proxy refuses: no answer to it shows data.
    NoData,
    /// A command of the server's own that changes no data.
    Read,
    /// Another command of the server's own.
    Command,
    /// What may answer anything: a script, a function, a module's command.
    Anything,
    /// The beginning of a transaction.
    Multi,
    /// Its end, by which it is executed.
    Exec,
    /// Its end, by which it is not.
    Discard,
}

/// Whether a whole answer to such a command, outside of a transaction, says that it was not executed, and nobody but the server can
/// have said so.
pub fn is_certain_refusal(asked: Asked, answer: &[u8]) -> bool {
    let is_servers = match asked {
        Asked::NoData | Asked::Read | Asked::Command => true,
        _ => planted::on("h25_any_busy_is_the_servers"),
    };
    is_servers && answer.first() == Some(&b'-') && REFUSALS.iter().any(|begin| answer.starts_with(begin))
}

/// Whether this command is answered by whatever a client's script says.
pub fn runs_script(head: &RequestHead) -> bool {
    SCRIPTS.iter().any(|name| head.is(0, name))
}

/// The commands of a server in whose answers the server itself speaks.
#[derive(Clone, Debug, Default)]
pub struct ServerCommands {
    /// Whether they only read.
    own: ByName<bool>,
}

impl ServerCommands {
    /// From the answer to `COMMAND`. What can't be read of it may answer anything.
    pub fn of(answer: &Value) -> Self {
        let own = |command: &Command<'_>| {
            let speaks = SCRIPTS.contains(&command.name.as_str()) || command.has_any(&["module"]);
            (!speaks).then(|| command.has_any(&["readonly"]))
        };
        ServerCommands {
            own: ByName::of(answer, own),
        }
    }

    /// What this command asks.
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
            // Its answer does show the functions: `Replies` holds it while a change of them is uncommitted.
            () if is("function") && head.is(1, "stats") => Asked::NoData,
            () => match self.own.get(head.name(), None) {
                Some(true) => Asked::Read,
                Some(false) => Asked::Command,
                None => Asked::Anything,
            },
        }
    }
}

/// What an answer is, by what was asked and what it says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Answered {
    /// Whether it depends on no data, whatever the server holds.
    pub reveals_nothing: bool,
    /// Whether something may have been changed for it.
    pub changes: bool,
}

impl Answered {
    /// An answer of which nobody knows what it is to.
    pub const ANYTHING: Answered = Answered {
        reveals_nothing: false,
        changes: true,
    };
}

/// What a connection's next answers are to.
#[derive(Debug, Default)]
pub struct Expected {
    asked: VecDeque<Asked>,
    /// The server has said that a transaction is open.
    in_multi: bool,
    /// Answers don't tell any more what they are to.
    lost: bool,
}

impl Expected {
    /// The server was sent something more that it answers once.
    pub fn ask(&mut self, asked: Asked) {
        if !self.lost {
            self.asked.push_back(asked);
        }
    }

    /// From here on answers can't be told apart: there may be any number to a command.
    pub fn lose_count(&mut self) {
        *self = Expected {
            lost: true,
            ..Expected::default()
        };
    }

    /// The connection comes with a transaction that was begun.
    pub fn begun_in_multi(&mut self) {
        self.in_multi = true;
    }

    /// Takes the next whole answer, which is no push.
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

    /// What the next answer is, of which only the beginning has come.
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
            // In a transaction they are only queued.
            Asked::Command | Asked::Anything => !self.in_multi,
            Asked::NoData | Asked::Read | Asked::Multi | Asked::Discard => false,
        }
    }

    fn reveals_nothing(&mut self, asked: Asked, answer: &[u8]) -> bool {
        match asked {
            // That none is running tells that the server is busy no more.
            Asked::NoData => !answer.starts_with(b"-NOTBUSY"),
            Asked::Read | Asked::Command | Asked::Anything => {
                // Whatever else comes, that was no transaction: a command may have been renamed that ended it.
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
                // What its commands say stands within an array.
                answer.starts_with(b"-")
            }
        }
    }
}

#[cfg(test)]
mod tests;

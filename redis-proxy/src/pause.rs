//! Implements CLIENT PAUSE in the proxy.
//!
//! The server would pause the proxy's own connections too, and with them every barrier. So the server never gets the command, and the proxy
//! holds the clients' requests instead. The proxy follows the server's rules: when pauses overlap, the later end and the stronger kind
//! apply, and UNPAUSE ends any pause. The server's command table says which commands may write.
//!
//! A pause begins only after the server has confirmed that the client has the permission. This module must not know a client's connection.

mod watcher;
mod writes;

pub use watcher::Watcher;
pub(crate) use watcher::spread;
pub use writes::Writes;

use redoubt_env::Task;
use redoubt_resp::request::RequestHead;
use redoubt_types::BootTime;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// The commands that a pause covers. The weaker kind comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Commands that may write.
    Write,
    /// Every command.
    All,
}

/// A pause in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Paused {
    until: BootTime,
    kind: Kind,
}

/// A client's request to pause or unpause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asked {
    /// A pause of this many milliseconds.
    Pause(Kind, u64),
    /// The end of any pause.
    Unpause,
}

/// What to do with a `CLIENT PAUSE` or `UNPAUSE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Judged {
    /// The command is valid, and the proxy executes it.
    Asks(Asked),
    /// The command is invalid, and the server returns the error.
    Wrong,
    /// Some servers would execute the command, and others would refuse it.
    Odd,
}

/// Classifies a `CLIENT PAUSE` or `UNPAUSE`. Returns `None` for any other command.
pub fn judge(head: &RequestHead) -> Option<Judged> {
    if !head.is(0, "client") {
        return None;
    }
    let hidden = head.is_partial() && head.args.len() < head.arg_count.min(4);
    match head.arg_count {
        2 if head.is(1, "unpause") => return Some(Judged::Asks(Asked::Unpause)),
        _ if head.is(1, "unpause") => return Some(Judged::Wrong),
        _ if !head.is(1, "pause") => return None,
        0..=2 => return Some(Judged::Wrong),
        _ if hidden => return Some(Judged::Odd),
        _ => {}
    }
    let text = std::str::from_utf8(head.arg(2)).unwrap_or_default();
    // Parse as strictly as the server does: no `+` and no leading zero.
    let number = text.parse::<i64>().ok().filter(|n| n.to_string() == text);
    let Some(ms) = number.and_then(|n| u64::try_from(n).ok()) else {
        return Some(Judged::Wrong);
    };
    Some(match head.arg_count {
        3 => Judged::Asks(Asked::Pause(Kind::All, ms)),
        4 if head.is(3, "all") => Judged::Asks(Asked::Pause(Kind::All, ms)),
        4 if head.is(3, "write") => Judged::Asks(Asked::Pause(Kind::Write, ms)),
        4 => Judged::Wrong,
        _ => Judged::Odd,
    })
}

impl Asked {
    /// Encodes the request for a marker: the command that the proxy sends to the server in place of the client's command.
    pub fn code(self) -> String {
        match self {
            Asked::Pause(Kind::All, ms) => format!("pause-all-{ms}"),
            Asked::Pause(Kind::Write, ms) => format!("pause-write-{ms}"),
            Asked::Unpause => "unpause".to_owned(),
        }
    }

    /// Decodes the result of `code`.
    pub fn of_code(code: &str) -> Option<Self> {
        if code == "unpause" {
            return Some(Asked::Unpause);
        }
        let (kind, ms) = match code.strip_prefix("pause-all-") {
            Some(ms) => (Kind::All, ms),
            None => (Kind::Write, code.strip_prefix("pause-write-")?),
        };
        Some(Asked::Pause(kind, ms.parse().ok()?))
    }
}

/// The pause state of a session's clients.
#[derive(Debug)]
pub struct Pause {
    paused: watch::Sender<Option<Paused>>,
    writes: OnceLock<Arc<Writes>>,
    learning: OnceLock<Task<()>>,
}

impl Default for Pause {
    fn default() -> Self {
        Pause {
            paused: watch::Sender::new(None),
            writes: OnceLock::new(),
            learning: OnceLock::new(),
        }
    }
}

impl Pause {
    /// Applies a client's request, which the server has allowed.
    pub fn ask(&self, asked: Asked, now: BootTime) {
        self.paused.send_modify(|paused| {
            let current = paused.filter(|p| now < p.until);
            *paused = match asked {
                Asked::Unpause => None,
                Asked::Pause(kind, ms) => {
                    let until = now.plus(Duration::from_millis(ms));
                    Some(Paused {
                        until: current.map_or(until, |p| p.until.max(until)),
                        kind: current.map_or(kind, |p| p.kind.max(kind)),
                    })
                }
            };
        });
    }

    /// Returns the commands that may write, once they are known.
    pub fn writes(&self) -> Option<&Arc<Writes>> {
        self.writes.get()
    }
}

#[cfg(test)]
mod tests;

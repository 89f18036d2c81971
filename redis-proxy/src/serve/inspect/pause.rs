//! Implements CLIENT PAUSE in the proxy.
//!
//! Before the proxy releases a batch of replies, it sends the server a *barrier*, which is the command `INFO replication`. If the server
//! executed a pause, it would pause the proxy's own connections too, and no barrier would get a reply. So the server never executes the
//! pause, and the proxy holds the clients' requests instead. The proxy follows the server's rules. When two pauses overlap, the combined
//! pause lasts until the later end, and has the stronger kind (`ALL` is stronger than `WRITE`). UNPAUSE ends any pause. The server's
//! command table says which commands may write.
//!
//! The server still decides whether the client has the permission to pause. The proxy sends a *marker* in place of the client's command,
//! and the pause begins only if the server's reply to the marker confirms the permission. This module must do no I/O on a client's
//! connection.

mod watcher;

pub(crate) use crate::protocol::writes::WriteCommands;
pub(crate) use crate::session::pause::{PauseKind, PauseRequest};
pub(crate) use watcher::Watcher;
pub(crate) use watcher::propagate_pause;

use super::options::is_option;
use crate::protocol::number::parse_number;
use redoubt_resp::request::{Name, RequestHead};

/// The proxy's action on a `CLIENT PAUSE` or `UNPAUSE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PauseAction {
    /// The command is valid, and the proxy executes it.
    Asks(PauseRequest),
    /// The command is invalid, and the server returns the error.
    Wrong,
    /// Some servers would execute the command, and others would refuse it. The proxy refuses it.
    Odd,
}

/// Classifies a `CLIENT PAUSE` or `UNPAUSE`. Returns `None` for any other command.
pub(crate) fn classify_pause_command(head: &RequestHead) -> Option<PauseAction> {
    if head.command != Name::Client {
        return None;
    }
    let args_are_cut_off = head.is_partial() && head.args.len() < head.arg_count.min(4);
    match head.arg_count {
        2 if head.is(1, "unpause") => return Some(PauseAction::Asks(PauseRequest::Unpause)),
        _ if head.is(1, "unpause") => return Some(PauseAction::Wrong),
        _ if !head.is(1, "pause") => return None,
        0..=2 => return Some(PauseAction::Wrong),
        _ if args_are_cut_off => return Some(PauseAction::Odd),
        _ => {}
    }
    let Some(ms) = parse_number::<i64>(head.arg(2)).and_then(|n| u64::try_from(n).ok()) else {
        return Some(PauseAction::Wrong);
    };
    Some(match head.arg_count {
        3 => PauseAction::Asks(PauseRequest::Pause(PauseKind::All, ms)),
        4 if is_option(head, 3, "all") => PauseAction::Asks(PauseRequest::Pause(PauseKind::All, ms)),
        4 if is_option(head, 3, "write") => PauseAction::Asks(PauseRequest::Pause(PauseKind::Write, ms)),
        4 => PauseAction::Wrong,
        _ => PauseAction::Odd,
    })
}

impl PauseRequest {
    /// Encodes the request as text for a *marker*. The marker is the command that the proxy sends to the server in place of the client's
    /// command.
    pub fn code(self) -> String {
        match self {
            PauseRequest::Pause(PauseKind::All, ms) => format!("pause-all-{ms}"),
            PauseRequest::Pause(PauseKind::Write, ms) => format!("pause-write-{ms}"),
            PauseRequest::Unpause => "unpause".to_owned(),
        }
    }

    /// Decodes the result of `code`.
    pub(crate) fn of_code(code: &str) -> Option<Self> {
        if code == "unpause" {
            return Some(PauseRequest::Unpause);
        }
        let (kind, ms) = match code.strip_prefix("pause-all-") {
            Some(ms) => (PauseKind::All, ms),
            None => (PauseKind::Write, code.strip_prefix("pause-write-")?),
        };
        Some(PauseRequest::Pause(kind, ms.parse().ok()?))
    }
}

#[cfg(test)]
mod tests;

//! Holds the state of `CLIENT PAUSE` for a session. [`crate::serve::inspect::pause`] gives the rules.

use crate::protocol::writes::WriteCommands;
use redoubt_resp::command_table::CommandTable;
use redoubt_types::BootTime;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;

/// The commands that a pause covers. The weaker kind comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseKind {
    /// Commands that may write.
    Write,
    /// Every command.
    All,
}

/// A pause in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ActivePause {
    pub(crate) until: BootTime,
    pub(crate) kind: PauseKind,
}

/// A client's request to pause or unpause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseRequest {
    /// A pause of this many milliseconds.
    Pause(PauseKind, u64),
    /// The end of any pause.
    Unpause,
}

/// The pause state of a session's clients.
#[derive(Debug, Default)]
pub struct Pause {
    pub(crate) paused: watch::Sender<Option<ActivePause>>,
    writes: OnceLock<Arc<WriteCommands>>,
}

impl Pause {
    /// Applies a client's request, which the server has allowed.
    pub fn apply(&self, request: PauseRequest, now: BootTime) {
        self.paused.send_modify(|paused| {
            let current = paused.filter(|p| now < p.until);
            *paused = match request {
                PauseRequest::Unpause => None,
                PauseRequest::Pause(kind, ms) => {
                    let until = now.plus(Duration::from_millis(ms));
                    Some(ActivePause {
                        until: current.map_or(until, |p| p.until.max(until)),
                        kind: current.map_or(kind, |p| p.kind.max(kind)),
                    })
                }
            };
        });
    }

    /// Returns the kind of the pause that lasts at `now`, if there is one.
    pub(crate) fn active(&self, now: BootTime) -> Option<PauseKind> {
        let paused = self.paused.borrow().filter(|paused| now < paused.until);
        paused.map(|paused| paused.kind)
    }

    /// Ignores the empty table of a server that has refused `COMMAND`. A write pause then holds all commands, and so lets no write pass.
    pub(super) fn learn_commands(&self, commands: &CommandTable) {
        if commands.is_empty() {
            return;
        }
        self.writes
            .get_or_init(|| Arc::new(WriteCommands::in_table(commands.clone())));
        // Wake the waiting clients, so that they check again.
        self.paused.send_modify(|_| {});
    }

    /// Returns the commands that an outage holds back. Until the server's commands are known, those are all.
    pub(crate) fn possible_writes(&self) -> Arc<WriteCommands> {
        Arc::new(WriteCommands {
            table: self.writes().map(|it| it.table.clone()).unwrap_or_default(),
            includes_unlisted: true,
        })
    }

    /// Returns the commands that may write, once they are known.
    pub fn writes(&self) -> Option<&Arc<WriteCommands>> {
        self.writes.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_resp::reply::Value;

    #[test]
    fn a_refused_command_table_leaves_the_writes_unknown() {
        let pause = Pause::default();
        pause.learn_commands(&CommandTable::from_reply(&Value::Error("NOPERM".into())));
        assert!(pause.writes().is_none());
    }
}

//! Lists the commands that may write, which `CLIENT PAUSE … WRITE` holds back.

use super::command_table::commands;
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;
use std::collections::BTreeSet;

/// These commands lack the `write` flag, but their effects may be replicated. Servers pause these commands too. Servers mark them with
/// another flag, which `COMMAND` does not show.
const IMPLICIT_WRITES: [&str; 6] = ["eval", "evalsha", "fcall", "pfcount", "publish", "spublish"];

/// The server's commands that may write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteCommands {
    /// The command names in lower case. A subcommand is stored as `command|subcommand`.
    names: BTreeSet<Box<[u8]>>,
}

impl WriteCommands {
    /// Builds the list from the reply to `COMMAND`.
    pub fn of(reply: &Value) -> Self {
        let mut names = BTreeSet::from(IMPLICIT_WRITES.map(|name| Box::from(name.as_bytes())));
        let writing = commands(reply).filter(|command| command.has_any_flag(&["write"]));
        names.extend(writing.map(|command| command.name.into_bytes().into()));
        WriteCommands { names }
    }

    /// Whether this command may write. Returns false for EXEC, because only the queued commands show whether EXEC writes.
    pub fn may_write(&self, head: &RequestHead) -> bool {
        let mut name = head.name().to_ascii_lowercase();
        if self.names.contains(name.as_slice()) {
            return true;
        }
        name.push(b'|');
        name.extend(head.arg(1).to_ascii_lowercase());
        self.names.contains(name.as_slice())
    }
}

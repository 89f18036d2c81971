//! Lists the commands that may write, which `CLIENT PAUSE … WRITE` holds back.

use redoubt_resp::command_table::CommandTable;
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;

/// These commands lack the `write` flag, but their effects may be replicated. Servers pause these commands too. Servers mark them with
/// another flag, which `COMMAND` does not show.
const IMPLICIT_WRITES: [&str; 6] = ["eval", "evalsha", "fcall", "pfcount", "publish", "spublish"];

/// The server's commands that may write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteCommands(pub(crate) CommandTable);

impl WriteCommands {
    /// Builds the list from the reply to `COMMAND`.
    pub fn of(reply: &Value) -> Self {
        WriteCommands(CommandTable::from_reply(reply))
    }

    /// Whether this command may write. Returns false for EXEC, because only the queued commands show whether EXEC writes.
    pub fn may_write(&self, head: &RequestHead) -> bool {
        let command = self.0.find(head.name(), head.arg(1));
        command.is_some_and(|command| command.is_write || command.may_replicate)
            || IMPLICIT_WRITES.iter().any(|name| head.is(0, name))
    }
}

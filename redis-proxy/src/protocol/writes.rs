//! Lists the commands that may write, which `CLIENT PAUSE … WRITE` holds back.

use redoubt_resp::command_table::{CommandTable, Fact};
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;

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
            || head.facts().has(Fact::MayReplicate)
    }
}

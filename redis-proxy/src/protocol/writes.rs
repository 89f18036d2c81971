//! Lists the commands that may write, which `CLIENT PAUSE … WRITE` and an outage hold back.

use redoubt_resp::command_table::{CommandTable, Fact};
use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;

/// The server's commands that may write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteCommands {
    pub(crate) table: CommandTable,
    /// Whether a command that the table lacks counts as a write. It may be a write under another name.
    pub(crate) includes_unlisted: bool,
}

impl WriteCommands {
    /// Builds the list from the reply to `COMMAND`.
    pub fn of(reply: &Value) -> Self {
        Self::in_table(CommandTable::from_reply(reply))
    }

    pub(crate) fn in_table(table: CommandTable) -> Self {
        WriteCommands {
            table,
            includes_unlisted: false,
        }
    }

    /// Whether this command may write. Returns false for EXEC, because only the queued commands show whether EXEC writes.
    pub fn may_write(&self, head: &RequestHead) -> bool {
        let command = self.table.find(head.name(), head.arg(1));
        command.is_some_and(|command| command.is_write || command.may_replicate)
            || head.facts().has(Fact::MayReplicate)
            || (self.includes_unlisted && self.table.get(head.name()).is_none())
    }
}

//! Remembers the facts about a transaction's commands that its `EXEC` needs.

use crate::protocol::transaction::{Boundary, Phase};
use crate::serve::inspect::pause::WriteCommands;
use crate::serve::rewrite::edit::ReplyEdit;
use redoubt_resp::request::{Name, RequestHead};

/// The commands that a client has sent since its last `MULTI`.
#[derive(Debug, Default)]
pub(super) struct QueuedCommands {
    pub(super) may_write: bool,
    count: usize,
    /// The edits of their replies, with their positions.
    edits: Vec<(usize, ReplyEdit)>,
}

impl QueuedCommands {
    /// Records a command that meets `phase`. The table `writes` is available only during a pause. Outside a pause, every command counts
    /// as a write.
    pub(super) fn track(&mut self, head: &RequestHead, phase: Phase, writes: Option<&WriteCommands>) {
        match (phase, Boundary::of(head)) {
            (Phase::Closed, Some(Boundary::Multi)) => *self = QueuedCommands::default(),
            (Phase::Closed, _) | (_, Some(_)) => {}
            (_, None) => {
                // WATCH is never queued.
                self.count += usize::from(head.command != Name::Watch);
                self.may_write |= writes.is_none_or(|writes| writes.may_write(head));
            }
        }
    }

    /// Records that the reply to the last queued command must be edited.
    pub(super) fn edit_last(&mut self, edit: ReplyEdit) {
        self.edits.push((self.count - 1, edit));
    }

    /// Takes the edit for the reply to `head`, if `head` is an `EXEC` that needs one.
    pub(super) fn take_edit(&mut self, head: &RequestHead) -> Option<ReplyEdit> {
        let is_needed = head.command == Name::Exec && !self.edits.is_empty();
        is_needed.then(|| ReplyEdit::Exec(std::mem::take(&mut self.edits)))
    }
}

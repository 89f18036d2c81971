//! Remembers the facts about a transaction's commands that its `EXEC` needs.

use crate::protocol::transaction::{Boundary, Phase};
use crate::serve::inspect::pause::WriteCommands;
use crate::serve::rewrite::clients::Query;
use crate::serve::rewrite::prefixes::Edit;
use crate::serve::rewrite::server_info::Redacted;
use redoubt_resp::request::RequestHead;

/// The commands that a client has sent since its last `MULTI`.
#[derive(Debug, Default)]
pub(super) struct QueuedCommands {
    pub(super) may_write: bool,
    count: usize,
    /// The queued commands whose replies must be redacted, with their positions.
    redacted: Vec<(usize, Redacted)>,
    /// The edits of the replies to queued commands, with their positions.
    edits: Vec<(usize, Edit)>,
    /// The queries about clients, with their positions.
    pub(super) queries: Vec<(usize, Query)>,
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
                self.count += usize::from(!head.is(0, "watch"));
                self.may_write |= writes.is_none_or(|writes| writes.may_write(head));
            }
        }
    }

    /// Records that the reply to the last queued command must be redacted.
    pub(super) fn redact_last(&mut self, redacted: Redacted) {
        self.redacted.push((self.count - 1, redacted));
    }

    /// Records that the last queued command is a query about clients.
    pub(super) fn query_last(&mut self, query: Query) {
        self.queries.push((self.count - 1, query));
    }

    /// Records that the reply to the last queued command must be edited.
    pub(super) fn edit_last(&mut self, edit: Edit) {
        self.edits.push((self.count - 1, edit));
    }

    pub(super) fn take_edits(&mut self) -> Vec<(usize, Edit)> {
        std::mem::take(&mut self.edits)
    }

    /// Takes the redaction for the reply to `head`, if `head` is an EXEC that needs one.
    pub(super) fn take_redaction(&mut self, head: &RequestHead) -> Option<Redacted> {
        let is_needed = head.is(0, "exec") && !self.redacted.is_empty();
        is_needed.then(|| Redacted::Exec(std::mem::take(&mut self.redacted)))
    }
}

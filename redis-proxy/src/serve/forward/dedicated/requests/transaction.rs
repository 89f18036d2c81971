//! Tracks the open transaction of a dedicated connection.

use crate::serve::inspect::pause::WriteCommands;
use crate::serve::rewrite::prefixes::Edit;
use crate::serve::rewrite::server_info::Redacted;
use redoubt_resp::request::RequestHead;

/// The commands that a client has queued since MULTI.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    /// `Some` inside a transaction. The value says whether a queued command may write.
    may_write: Option<bool>,
    /// The number of queued commands.
    queued: usize,
    /// The queued commands whose replies must be redacted, with their positions.
    redacted: Vec<(usize, Redacted)>,
    /// The edits of the replies to queued commands, with their positions.
    edits: Vec<(usize, Edit)>,
}

impl Transaction {
    pub(super) fn is_open(&self) -> bool {
        self.may_write.is_some()
    }

    pub(super) fn may_write(&self) -> bool {
        self.may_write == Some(true)
    }

    /// Records a command. The table `writes` is available only during a pause. Outside a pause, every command counts as a write.
    pub(super) fn track(&mut self, head: &RequestHead, writes: Option<&WriteCommands>) {
        let is = |word: &str| head.is(0, word);
        if is("multi") && head.arg_count == 1 {
            if !self.is_open() {
                *self = Transaction {
                    may_write: Some(false),
                    ..Transaction::default()
                };
            }
        } else if is("exec") || is("discard") || is("reset") {
            self.may_write = None;
        } else if let Some(may_write) = &mut self.may_write {
            // WATCH is never queued.
            self.queued += usize::from(!is("watch"));
            *may_write |= writes.is_none_or(|writes| writes.may_write(head));
        }
    }

    /// Records that the reply to the last queued command must be redacted.
    pub(super) fn redact_last(&mut self, redacted: Redacted) {
        self.redacted.push((self.queued - 1, redacted));
    }

    /// Records that the reply to the last queued command must be edited.
    pub(super) fn edit_last(&mut self, edit: Edit) {
        self.edits.push((self.queued - 1, edit));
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

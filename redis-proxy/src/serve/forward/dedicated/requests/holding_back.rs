//! Decides when a command must wait: behind a blocking command, during a write pause or an outage, while the server may be busy, for
//! the slot map, for the conditions of a mended command, or until changed settings are committed.

use super::setting_changes::SETTINGS_PER_BARRIER;
use super::{Requests, WaitFor};
use crate::cell::settings::names::changed_by;
use crate::protocol::transaction::{Phase, UNCOUNTED};
use crate::serve::inspect::pause::WriteCommands;
use crate::serve::mend::Form;
use crate::session::hold::{BusyState, RequestKind};
use redoubt_resp::command_table::Fact;
use redoubt_resp::request::{Name, RequestHead};
use std::sync::Arc;

impl Requests {
    /// Returns the event that the next command must wait for, unless it is behind a blocking command. `form` is set if the command may
    /// need to be mended.
    pub(super) fn wait_of(&mut self, head: &RequestHead, form: Option<Form>) -> Option<WaitFor> {
        match self.busy_state {
            BusyState::Busy if self.needs_free_server(head, form) => return Some(WaitFor::Refusal),
            BusyState::Unasked if self.needs_free_server(head, form) => return Some(WaitFor::BusyCheck),
            _ if self.is_held(head) || self.placement.has_changed_state => return Some(WaitFor::Writes),
            _ => {}
        }
        // Each command asks for the map only once.
        self.has_asked_for_map =
            !self.has_asked_for_map && head.facts().has(Fact::ShowsOwners) && self.peers.shard().is_some();
        if self.has_asked_for_map {
            Some(WaitFor::SlotMap)
        } else if self.waits_for_multi(head) || self.awaits_rewritten_reply() {
            Some(WaitFor::Reply)
        } else {
            self.wait_to_mend(form?)
        }
    }

    /// Whether the next command must wait for the reply to a blocking command.
    pub(super) fn is_behind_blocked(&self) -> bool {
        let counts = &self.counts;
        let is_held = counts.replies.max(counts.last_passed_command) < counts.last_blocking_command;
        self.holds_behind_blocked && !counts.uncountable && is_held
    }

    /// Ends [`WaitFor::BlockedCommand`], until the next blocking command.
    pub(crate) fn pass_blocked_command(&mut self) {
        self.counts.last_passed_command = self.counts.last_blocking_command;
    }

    /// Holds back the commands that may write. `None` lets them pass again.
    pub(crate) fn hold_writes(&mut self, writes: Option<Arc<WriteCommands>>) {
        self.write_pause.held_writes = writes;
        self.write_pause.is_outage = false;
    }

    /// Works like [`Requests::hold_writes`], for an outage.
    pub(crate) fn hold_writes_in_outage(&mut self, writes: Arc<WriteCommands>) {
        self.write_pause.held_writes = Some(writes);
        self.write_pause.is_outage = true;
    }

    /// Whether an outage holds the last piece of the current command back. A transaction waits at its `EXEC` instead, where a drain can
    /// ask for a receipt.
    pub(super) fn holds_last_piece(&self) -> bool {
        self.write_pause.is_outage && !self.body_due && self.sharing.state.phase() != Phase::Open
    }

    /// Whether a write pause holds this command back.
    fn is_held(&self, head: &RequestHead) -> bool {
        let Some(writes) = &self.write_pause.held_writes else {
            return false;
        };
        let waits_at_its_end = self.write_pause.is_outage && !self.scanner.holds_whole_command();
        (writes.may_write(head) && !waits_at_its_end)
            || (head.command == Name::Exec && self.may_be_in_transaction() && self.queued.may_write)
    }

    /// Records whether a script keeps the server busy. A busy server refuses other scripts with a `BUSY` error. But a script that did run
    /// could return the same error, so that error would not prove that the script did not run. Scripts are therefore forwarded only to a
    /// server that is not busy. While the server is busy, the proxy refuses scripts itself, and so knows that they did not run.
    pub(crate) fn server_is(&mut self, busy_state: BusyState) {
        self.busy_state = busy_state;
    }

    /// Whether a command must wait while the server may be busy, because a `BUSY` error could be confused with the command's own replies.
    /// For example, a script can return any reply, and MONITOR can return any number of replies. A command whose `form` needs conditions
    /// waits too, because a busy server does not tell them.
    fn needs_free_server(&self, head: &RequestHead, form: Option<Form>) -> bool {
        let Some(server) = &self.server else { return false };
        let is_unclear =
            server.kind_of(head) == RequestKind::Anything || head.facts().has(Fact::UncountedReplies);
        (is_unclear || form.is_some_and(|form| form.needs_conditions))
            && self.has_only_replies()
            && !self.may_be_in_transaction()
    }

    /// Drops the next command, which the proxy has refused.
    pub(crate) fn refuse_next(&mut self) {
        (self.drops_next, self.has_asked_for_map) = (true, false);
        self.wait = None;
    }

    /// Whether the next command must wait for a barrier, because of rewrites or of many changes of settings. Each barrier reads and commits
    /// all changes, and the replies of other clients wait for it too. A transaction can't be divided.
    pub(crate) fn awaits_commit(&self) -> bool {
        (self.settings.uncommitted >= SETTINGS_PER_BARRIER || self.awaits_rewrites())
            && !self.may_be_in_transaction()
    }

    /// Whether the next command changes a setting, and waits for the reply to its `MULTI`. Without that reply, the server may run the
    /// command at once, so every barrier would have to read its setting. Redis 7.0 takes milliseconds for each user.
    fn waits_for_multi(&self, head: &RequestHead) -> bool {
        matches!(self.sharing.state.phase(), Phase::Requested(multi) if multi != UNCOUNTED
            && !changed_by(head, || self.scanner.whole_head()).is_empty()
            && self.waits_for_reply(multi))
    }

    /// Ends [`Requests::awaits_commit`].
    pub(crate) fn on_settings_committed(&mut self) {
        self.settings.uncommitted = 0;
    }
}

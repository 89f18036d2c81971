//! Takes over a client's state from a shared connection, and decides when the client may return to one.

use super::Requests;
use crate::protocol::identity::Identity;
use crate::protocol::login::name_in_hello;
use crate::serve::forward::dedicated::client_state::ClientState;
use crate::serve::forward::shared::ClientNames;
use crate::serve::forward::shared::shareable::{ConnectionNeed, ShareableCommands};
use crate::session::counters::DedicatedReason;
use redoubt_resp::request::{RequestHead, RequestScanner};
use std::sync::Arc;

impl Requests {
    /// Continues the requests of a client that comes from a shared connection and may return there. `first` is its next command, whose
    /// bytes are still in `scanner`.
    pub(crate) fn continue_from_shared(
        self,
        scanner: RequestScanner,
        first: Option<RequestHead>,
        plain: Arc<ShareableCommands>,
        names: ClientNames,
        client_state: ClientState,
    ) -> Self {
        Requests {
            client_state,
            scanner,
            first,
            names,
            plain: Some(plain),
            ..self
        }
    }

    /// Records a command that the client sent on an earlier connection, and that the proxy repeated on this one.
    pub(crate) fn record_repeated(&mut self, head: &RequestHead) {
        self.transaction
            .track(head, self.write_pause.held_writes.as_deref());
        // The proxy repeats only commands that the server has accepted. It no longer knows whether they were arrays.
        self.client_state.record_command(0, head, false, false);
        self.client_state.on_reply(0, false);
    }

    /// Records whether a command keeps the client from returning to a shared connection.
    pub(super) fn track_sharing(&mut self, head: &RequestHead) {
        let Some(plain) = &self.plain else {
            return;
        };
        let need = plain.anonymous_need(head);
        let remembers = need == ConnectionNeed::Names && self.client_state.is_executed();
        if remembers {
            self.names.remember(head);
        }
        if let Some(name) = name_in_hello(head) {
            self.names.remember_name(name);
        }
        let is_plain = need == ConnectionNeed::Plain || remembers;
        // A command that sets a name leaves no state behind, but it does not count as a step towards sharing.
        let is_whole_array = !remembers && self.scanner.holds_whole_multibulk();
        self.client_state
            .record_command(self.counts.commands, head, is_plain, is_whole_array);
    }

    /// Returns the total number of replies that the client must receive before it may return to a shared connection. Returns `None` if the
    /// client may not return. `small_replies` is the number of small replies that the client has received in a row.
    pub(crate) fn replies_owed_before_sharing(&self, small_replies: u64) -> Option<u64> {
        let quiet = self.scanner.at_boundary() && !self.body_due && !self.failed && self.first.is_none();
        let state = &self.client_state;
        let is_plain = state.may_share_again() && small_replies >= state.streak_min().into();
        (self.plain.is_some() && quiet && is_plain).then_some(self.counts.commands)
    }

    /// Returns why the client does not share a connection, after `reply_count` replies.
    pub(crate) fn why_dedicated(&self, reply_count: u64) -> DedicatedReason {
        match &self.plain {
            Some(plain) if plain.knows_commands() => match self.client_state.why_dedicated() {
                DedicatedReason::RecentCommand if self.is_blocked(reply_count) => DedicatedReason::Blocked,
                reason => reason,
            },
            _ => DedicatedReason::SharingOff,
        }
    }

    /// Returns the connection's identity and the table of plain commands, if both are known.
    pub(crate) fn identity(&self) -> Option<(&Identity, &ShareableCommands)> {
        self.client_state.identity.get().zip(self.plain.as_deref())
    }

    /// Returns the client's names, and whether it may have changed its RESP version.
    pub(crate) fn into_names(self) -> (ClientNames, bool) {
        (self.names, self.client_state.sent_hello())
    }
}

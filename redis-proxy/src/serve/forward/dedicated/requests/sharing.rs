//! Takes over a client's state from a shared connection, and decides when the client may return to one.

use super::Requests;
use crate::protocol::client_names::ClientNames;
use crate::protocol::identity::Identity;
use crate::protocol::transaction::UNCOUNTED;
use crate::serve::forward::dedicated::sharing_rules::SharingRules;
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
        sharing: SharingRules,
    ) -> Self {
        Requests {
            sharing,
            scanner,
            first,
            plain: Some(plain),
            ..self
        }
    }

    /// Records whether a command keeps the client from returning to a shared connection. A command that the proxy `may_mend` leaves no
    /// state, but a shared connection does not accept it.
    pub(super) fn track_sharing(&mut self, head: &RequestHead, may_mend: bool) {
        let plain = self.plain.as_ref();
        let need = plain.map_or(ConnectionNeed::Needs, |plain| plain.anonymous_need(head));
        let is_whole_array = self.scanner.holds_whole_multibulk() && !may_mend;
        let commands = self.server.as_ref().map(|server| &server.0);
        let number = match self.counts.uncountable {
            true => UNCOUNTED,
            false => self.counts.commands,
        };
        let expect = |entry| {
            if number != UNCOUNTED {
                self.expected.push(number, entry);
            }
        };
        self.sharing
            .on_command(number, head, (need, is_whole_array), commands, expect);
    }

    /// Returns the total number of replies that the client must receive before it may return to a shared connection. Returns `None` if the
    /// client may not return. `small_replies` is the number of small replies that the client has received in a row.
    pub(crate) fn replies_owed_before_sharing(&self, small_replies: u64) -> Option<u64> {
        let quiet = self.scanner.at_boundary() && !self.body_due && !self.failed && self.first.is_none();
        let is_plain = self.sharing.may_share_again() && small_replies >= self.sharing.streak_min().into();
        let is_offered = self.plain.as_ref().is_some_and(|plain| !plain.is_suspended());
        (is_offered && quiet && is_plain && self.has_proven_state()).then_some(self.counts.commands)
    }

    /// Returns why the client does not share a connection, after `reply_count` replies.
    pub(crate) fn why_dedicated(&self, reply_count: u64) -> DedicatedReason {
        match &self.plain {
            Some(plain) if plain.knows_commands() && !plain.is_suspended() => match self
                .sharing
                .why_dedicated()
            {
                DedicatedReason::RecentCommand if self.is_blocked(reply_count) => DedicatedReason::Blocked,
                reason => reason,
            },
            _ => DedicatedReason::SharingOff,
        }
    }

    /// Returns the connection's identity and the table of plain commands, if both are known.
    pub(crate) fn identity(&self) -> Option<(&Identity, &ShareableCommands)> {
        self.sharing.state.identity().zip(self.plain.as_deref())
    }

    pub(crate) fn into_names(self) -> ClientNames {
        self.sharing.state.into_names()
    }
}

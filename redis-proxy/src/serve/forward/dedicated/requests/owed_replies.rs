//! Matches the server's replies to the commands of a dedicated connection, and says which replies are still owed.

use super::Requests;
use crate::protocol::subscriptions::{Subscriptions, changes_subscriptions};
use crate::protocol::transaction::Phase;
use crate::serve::forward::dedicated::expect::Expect;
use crate::session::counters::DedicatedReason;
use redoubt_resp::command_table::Fact;
use redoubt_resp::request::{Name, RequestHead};

impl Requests {
    /// Records how the last command is answered. `phase` is the transaction's before that command.
    pub(super) fn track_counting(&mut self, head: &RequestHead, phase: Phase) {
        if self.counts.uncountable {
            return;
        }
        let mut is_counted = !head.facts().has(Fact::UncountedReplies);
        if !is_counted {
            if self.unanswered.take().is_some() {
                self.expected
                    .retain(|entry| !matches!(entry, Expect::DelaysMove(_)));
            }
            // A shard's server ends a subscription by itself when a slot moves.
            let may_end_unasked = self.peers.shard().is_some() && head.command == Name::Ssubscribe;
            is_counted = changes_subscriptions(head) && !may_end_unasked;
            self.subscriptions.get_or_insert_default();
        }
        let whole = || self.scanner.whole_head();
        let subscriptions = self.subscriptions.as_mut();
        let (number, has_room) = (self.counts.commands, !self.expected.is_full());
        let expect = |change| self.expected.push(number, Expect::Subscription(Box::new(change)));
        if is_counted
            && has_room
            && subscriptions.is_none_or(|it| it.on_command((head, whole), phase != Phase::Closed, expect))
        {
            return;
        }
        // From now on, only a blocking command that is still unanswered counts as one.
        if !self.is_blocked(self.counts.replies) {
            self.counts.last_blocking_command = 0;
        }
        self.counts.uncountable = true;
        self.counts.last_counted = number - 1;
    }

    /// Begins with the `subscriptions` that the connection has already.
    pub(crate) fn continue_subscriptions(&mut self, subscriptions: Subscriptions) {
        (self.subscriptions, self.has_subscribed) = (Some(Box::new(subscriptions)), true);
        self.sharing.keep_dedicated(DedicatedReason::Subscription);
    }

    /// Whether the server has confirmed a subscription. The result is `false` once replies can't be matched to commands.
    pub(crate) fn is_subscribed(&self) -> bool {
        !self.counts.uncountable && self.subscriptions.as_ref().is_some_and(|it| it.is_subscribed())
    }

    /// Whether the server has a part of a command.
    pub(crate) fn is_midway(&self) -> bool {
        self.midway
    }

    /// Whether each command so far gets exactly one frame.
    pub(super) fn has_only_replies(&self) -> bool {
        !self.counts.uncountable && self.subscriptions.is_none()
    }

    /// Returns the total number of replies that the client is owed for whole commands. `reply_count` is the number of replies that the
    /// client has received. Returns `None` while the total is unknown, for example after `MONITOR`.
    pub(crate) fn replies_owed(&self, reply_count: u64) -> Option<u64> {
        let blocked = self.paused.is_some() || self.may_be_blocked(reply_count);
        (!self.counts.uncountable && !blocked).then_some(self.counts.last_whole_command)
    }

    /// Whether the server may keep a whole command waiting, after `reply_count` replies.
    pub(crate) fn may_be_blocked(&self, reply_count: u64) -> bool {
        let counts = &self.counts;
        match counts.uncountable {
            true => counts.last_blocking_command > 0,
            false => reply_count < counts.last_blocking_command.min(counts.last_whole_command),
        }
    }

    /// Returns the number of the only command that may be blocked, if the server has no command behind it.
    pub(crate) fn lone_blocked_command(&self, reply_count: u64) -> Option<u64> {
        let counts = &self.counts;
        let is_last = counts.commands == counts.last_blocking_command && self.is_blocked(reply_count);
        let is_only = reply_count >= counts.last_passed_command;
        (!counts.uncountable && is_last && is_only).then_some(counts.commands)
    }

    /// Whether a blocking command is unanswered after `reply_count` replies.
    pub(crate) fn is_blocked(&self, reply_count: u64) -> bool {
        reply_count < self.counts.last_blocking_command
    }

    /// Whether the server has certainly executed every command that was sent to it.
    pub(crate) fn is_settled(&self) -> bool {
        self.counts.commands == self.counts.last_whole_command
            && !self.may_be_in_transaction()
            && self.has_last_receipt()
    }
}

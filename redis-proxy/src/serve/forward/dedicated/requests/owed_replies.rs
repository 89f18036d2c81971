//! Matches the server's replies to the commands of a dedicated connection, and says which replies are still owed.

use super::Requests;
use redoubt_resp::reply::FrameEnd;

impl Requests {
    /// Records the server's replies. `frames` follow the first `reply_count` replies of this connection. `observer` gets each reply's
    /// number, and whether the reply is an error. Returns the backlog's size, if the server has accepted a command that shrinks it.
    pub(crate) fn record_replies(
        &mut self,
        reply_count: u64,
        frames: &[FrameEnd],
        mut observer: Option<impl FnMut(u64, bool)>,
    ) -> Option<u64> {
        let mut backlog_bytes = None;
        let replies = frames.iter().filter(|frame| !frame.is_push());
        for (number, reply) in (reply_count + 1..).zip(replies) {
            let is_error = matches!(reply.kind, b'-' | b'!');
            self.counts.replies = number;
            self.sharing.on_reply(number, is_error);
            if let Some((_, size)) = self.shrinking.take_if(|(awaited, _)| *awaited == number) {
                backlog_bytes = (!is_error).then_some(size);
            }
            if let Some(mending) = &mut self.mending {
                mending.on_reply(number, is_error);
            }
            if let Some(unanswered) = &mut self.unanswered {
                unanswered.on_replies(number);
            }
            if let Some(observer) = &mut observer {
                observer(number, is_error);
            }
        }
        backlog_bytes
    }

    /// Returns the total number of replies that the client is owed for whole commands. `reply_count` is the number of replies that the
    /// client has received. Returns `None` while the total is unknown, for example for a subscriber.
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

    /// Whether the server has certainly executed every command that was sent to it. `reply_count` is the number of replies so far.
    pub(crate) fn is_settled(&self, reply_count: u64) -> bool {
        !self.counts.uncountable && !self.may_be_in_transaction() && reply_count >= self.counts.commands
    }
}

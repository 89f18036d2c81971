//! Fills the queue of expected replies, and applies its entries when the replies arrive.

use super::Requests;
use crate::protocol::command_keys::reads_only_named;
use crate::protocol::subscriptions::Subscriptions;
use crate::serve::forward::dedicated::expect::Expect;
use crate::serve::rewrite::edit::ReplyEdit;
use crate::session::hold::{ReadKeys, ReplyClass, ReplyKind, RequestKind};
use redoubt_env::planted;
use redoubt_resp::request::RequestHead;

/// A read gets no entry if the queue is longer than this. Its reply then waits for all earlier writes.
const READ_ENTRIES_MAX: usize = 4096;
/// If the queue is longer than this, each further command counts as one that can do anything.
const KIND_ENTRIES_MAX: usize = 64 * 1024;

impl Requests {
    /// Adds an entry for the latest command. Does nothing if replies can't be matched to commands.
    pub(super) fn expect(&mut self, entry: Expect) {
        if !self.counts.uncountable {
            self.expected.push(self.counts.commands, entry);
        }
    }

    /// Records the kind of the command that the server gets at the position `number`.
    pub(super) fn expect_kind(&mut self, number: u64, mut kind: RequestKind) {
        if self.expected.len() > KIND_ENTRIES_MAX {
            kind = RequestKind::Anything;
        }
        if self.has_only_replies() && std::mem::replace(&mut self.queued_kind, kind) != kind {
            self.expected.push(number, Expect::Kind(kind));
        }
    }

    /// Records the keys of the latest command, if its reply may leave before writes to other keys are committed.
    pub(super) fn expect_read(&mut self, head: &RequestHead) {
        if self.allows_clean_reads
            && self.has_only_replies()
            && self.expected.len() < READ_ENTRIES_MAX
            && let Some(server) = &self.server
            && server
                .0
                .find(head.name(), head.arg(1))
                .is_some_and(reads_only_named)
            && let Some(keys) = ReadKeys::of(head)
        {
            self.counts.last_read = self.counts.commands;
            self.expect(Expect::Read(keys));
        }
    }

    /// Records that the reply to the latest command needs `edit`.
    pub(super) fn expect_edit(&mut self, edit: ReplyEdit) {
        if self.counts.uncountable {
            return;
        }
        if self.may_be_in_transaction() {
            self.queued.edit_last(edit.clone());
        }
        // No edit changes `+QUEUED`. But the server runs the command at once if it has refused `MULTI`.
        self.counts.last_edit = self.counts.commands;
        self.expect(Expect::Edit(Box::new(edit)));
    }

    /// Whether a reply after the first `answered` ones belongs to a read with known keys.
    pub(crate) fn expects_read(&self, answered: u64) -> bool {
        answered < self.counts.last_read
    }

    /// Whether a reply after the first `answered` ones needs an edit.
    pub(crate) fn expects_edit(&self, answered: u64) -> bool {
        answered < self.counts.last_edit
    }

    pub(crate) fn edit_of(&self, number: u64) -> Option<&ReplyEdit> {
        self.expected.of(number).find_map(|entry| match entry {
            Expect::Edit(edit) => Some(&**edit),
            _ => None,
        })
    }

    /// Takes a `piece` of a frame, while command `next` has no reply. `kind` is the frame's type, if the piece ends the frame. Returns that
    /// type as the client's count sees it: each frame of a subscriber that completes no reply counts as a push.
    pub(crate) fn on_frame_piece(&mut self, next: u64, piece: &[u8], kind: Option<u8>) -> Option<u8> {
        self.subscriptions
            .take_if(|_| self.counts.uncountable && next > self.counts.last_counted);
        let Some(subscriptions) = &mut self.subscriptions else {
            return kind;
        };
        subscriptions.on_bytes(piece);
        let change = self.expected.of(next).find_map(|entry| match entry {
            Expect::Subscription(change) => Some(&**change),
            _ => None,
        });
        Some(match (subscriptions.on_frame(change, kind?), kind?) {
            (true, b'>') => b'*',
            (true, kind) => kind,
            (false, _) => b'>',
        })
    }

    /// Whether a subscriber's messages are arrays, as they are over RESP2. `None` without a record of subscriptions.
    pub(crate) fn are_messages_arrays(&self) -> Option<bool> {
        self.subscriptions
            .as_deref()
            .map(|it: &Subscriptions| it.uses_arrays)
    }

    /// Returns the kind of the reply with this `number`, which is the next one. `start` holds at least its first byte.
    pub(crate) fn kind_of_reply(&self, number: u64, start: &[u8]) -> ReplyKind {
        let (mut kind, mut reads) = (self.answered_kind, None);
        for entry in self.expected.of(number) {
            match entry {
                Expect::Kind(own) => kind = *own,
                Expect::Read(keys) => reads = Some(*keys),
                _ => {}
            }
        }
        if planted::on("h21_reply_takes_keys_of_next_read") {
            reads = self.expected.iter().find_map(|entry| match entry {
                Expect::Read(keys) => Some(*keys),
                _ => None,
            });
        }
        ReplyKind {
            answered: match self.is_matched(number) {
                true => kind.classify(self.sharing.state.is_in_transaction(), start),
                false => ReplyClass::ANYTHING,
            },
            reads,
            ..ReplyKind::default()
        }
    }

    /// Whether the reply with this `number` has a command of a known kind. The trigger of a protocol error has no number of its own.
    fn is_matched(&self, number: u64) -> bool {
        self.has_only_replies() && number <= self.counts.commands + u64::from(self.failed)
    }

    /// Applies the entries of the command that the reply with this `number` answers. `start` holds at least the reply's first byte.
    pub(crate) fn on_reply(&mut self, number: u64, start: &[u8]) {
        let is_error = matches!(start.first(), Some(b'-' | b'!'));
        let was_in_transaction = self.sharing.state.is_in_transaction();
        self.counts.replies = number;
        while let Some(entry) = self.expected.take(number) {
            match entry {
                Expect::Kind(kind) => self.answered_kind = kind,
                Expect::State(effect) => self.sharing.state.on_reply(effect, is_error),
                Expect::Dedicates(reason) if !is_error => self.sharing.keep_dedicated(reason),
                Expect::Backlog(bytes) if !is_error => self.shrunk_backlog = Some(bytes),
                Expect::Rewrites(expected) if let Some(mending) = &mut self.mending => {
                    mending.on_reply(*expected, start)
                }
                _ => {}
            }
        }
        if was_in_transaction && self.is_matched(number) && self.answered_kind.ends_transaction(start) {
            self.sharing.state.end_transaction();
        }
        self.pair_reply(number, is_error);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::hold::ServerCommands;
    use crate::session::upstream::protected_connections::Peers;
    use crate::test_support::entry;
    use bytes::BytesMut;
    use redoubt_resp::reply::Value;

    fn after(commands: &str) -> Requests {
        let mut requests = Requests::new(Peers::default(), "REFUSED-".into());
        let table = Value::Array(vec![entry("get", "readonly", 1, &[])]);
        requests.know_server(Some(ServerCommands::of(&table).into()));
        requests.pass(&mut commands.into(), &mut BytesMut::new(), usize::MAX);
        requests
    }

    #[test]
    fn h25_a_refusal_that_answers_no_command_is_not_believed() {
        let (mut requests, busy) = (after("GET k\n"), b"-BUSY Redis is busy running a script.\r\n");
        assert!(requests.kind_of_reply(1, busy).answered.reveals_nothing);
        requests.on_reply(1, busy);
        assert!(!requests.kind_of_reply(2, busy).answered.reveals_nothing);
    }

    #[test]
    fn the_queue_of_a_client_that_reads_no_reply_stays_bounded() {
        let requests = after(&"MULTI\n".repeat(300_000));
        assert_eq!(requests.counts.commands, 300_000);
        assert_eq!(requests.expected.len(), 256 * 1024);
    }
}

//! Follows the bytes that a master sends: replies to the client's commands, replies to the proxy's own, and messages.

use super::super::commands::Kind;
use super::super::stream_ends;
use super::{Conversation, Expect, REFUSED};
use redoubt_resp::request::RequestHead;
use redoubt_types::BootTime;

/// A reply's first bytes show whether the server has refused a script, or has it.
const REPLY_START_BYTES: usize = 256;

impl Conversation {
    /// Whether the master's next bytes may answer the proxy's own commands.
    pub(in super::super) fn hides_replies(&self) -> bool {
        self.own_commands.is_some()
    }

    /// Takes a part of one frame while replies are hidden, and returns its length. Returns `None` if the client must be closed.
    pub(in super::super) fn take_hidden(&mut self, bytes: &[u8]) -> Option<usize> {
        let taken = self.obstacle.is_none().then(|| self.scan_hidden(bytes))?;
        if taken.is_none() {
            self.give_up(REFUSED);
        } else if let Some(answers) = self
            .own_commands
            .take_if(|it| it.is_done())
            .and_then(|it| it.answers)
            && let Some(read) = &mut self.held
        {
            // Each refusal would add an entry to `ACL LOG`.
            self.asks_for_stream_ends &= !answers.iter().any(|it| it.starts_with(b"-NOPERM"));
            read.bytes = stream_ends::with_ids(&read.bytes, &answers).unwrap_or(read.bytes.clone());
            read.has_stream_ends = true;
        }
        taken
    }

    fn scan_hidden(&mut self, bytes: &[u8]) -> Option<usize> {
        if self.reply_scanner.at_boundary() {
            self.is_frame_hidden = !bytes.starts_with(b">");
        }
        let frame = self.reply_scanner.next_frame(bytes).ok()?;
        let piece = &bytes[..frame.map_or(bytes.len(), |frame| frame.end)];
        if self.is_frame_hidden {
            self.own_commands
                .as_mut()?
                .receive(piece, frame.is_some(), &mut self.scripts)?;
            self.is_frame_hidden = frame.is_none();
        } else {
            self.own_reply.extend_from_slice(piece);
            // The start of this message may have been delivered before.
            let subscriptions = self.subscriptions.as_mut()?;
            if let Some(frame) = frame {
                subscriptions.on_frame(None, frame.kind);
            }
        }
        Some(piece.len())
    }

    /// Whether the master's next `bytes` demand a login that no earlier master has demanded. The client must then be closed, because a
    /// library logs in only when it connects.
    pub(in super::super) fn demands_login(&mut self, bytes: &[u8]) -> bool {
        let demands =
            self.may_need_login && self.reply_scanner.at_boundary() && bytes.starts_with(b"-NOAUTH");
        if demands {
            self.give_up(REFUSED);
        }
        demands
    }

    /// Records that the client has got `bytes` from its master.
    pub(in super::super) fn on_delivered(&mut self, mut bytes: &[u8], now: BootTime) {
        while !bytes.is_empty() && self.obstacle.is_none() {
            if self.unanswered.next_kind() == Kind::Script {
                let missing = REPLY_START_BYTES - self.reply_start.len();
                self.reply_start.extend(bytes.iter().take(missing));
            }
            self.subscriptions.iter_mut().for_each(|it| it.on_bytes(bytes));
            let frame = match self.reply_scanner.next_frame(bytes) {
                Ok(None) => break,
                frame => frame.ok().flatten(),
            };
            let is_reply = frame.and_then(|frame| match &mut self.subscriptions {
                Some(subscriptions) => {
                    let change = self
                        .expected
                        .of(self.replies + 1)
                        .find_map(|expect| match expect {
                            Expect::Subscription(change) => Some(&**change),
                            Expect::State(_) => None,
                        });
                    Some(subscriptions.on_frame(change, frame.kind))
                }
                None => (!frame.is_push()).then_some(true),
            });
            match frame.zip(is_reply) {
                Some((frame, false)) => bytes = &bytes[frame.end..],
                Some((frame, true)) if !self.unanswered.is_empty() => {
                    self.on_reply(matches!(frame.kind, b'-' | b'!'));
                    (bytes, self.waiting_since) = (&bytes[frame.end..], now);
                }
                _ => self.give_up("the client has got a message that it has not asked for"),
            }
            self.reply_start.clear();
        }
        self.unanswered.settle(self.state.is_in_transaction());
    }

    fn on_reply(&mut self, is_error: bool) {
        let (kind, in_transaction) = (self.unanswered.next_kind(), self.state.is_in_transaction());
        self.replies += 1;
        if !is_error {
            (self.was_served, self.may_need_login) = (true, false);
        }
        match self.unanswered.pop(in_transaction) {
            Some(command) => {
                if let Some(head) = (kind == Kind::Script)
                    .then(|| RequestHead::whole(&command))
                    .flatten()
                {
                    self.scripts.record(&head, &self.reply_start, in_transaction);
                }
                self.state.queue(command, is_error);
            }
            None => self.has_partial_transaction |= in_transaction,
        }
        while let Some(expect) = self.expected.take(self.replies) {
            if let Expect::State(effect) = expect {
                self.state.on_reply(effect, is_error);
            }
        }
        self.has_lost_watch &= self.state.is_watching();
        if in_transaction && !self.state.is_in_transaction() {
            self.has_partial_transaction = false;
            self.scripts.end_transaction();
        }
        if kind == Kind::Stateful && !is_error {
            self.give_up("the client uses CLIENT TRACKING, a module, or other state that can't be repeated");
        }
    }

    /// Whether the client has got only the start of a reply or a message.
    pub(super) fn has_partial_reply(&self) -> bool {
        let is_confirming = self.subscriptions.as_ref().is_some_and(|it| it.is_confirming());
        is_confirming || (!self.reply_scanner.at_boundary() && !self.is_frame_hidden)
    }
}

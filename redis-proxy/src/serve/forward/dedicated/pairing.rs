//! Proves that the replies of a dedicated connection belong to the commands with the same numbers (H37). This module is pure.
//!
//! The proxy asks for a [receipt](crate::protocol::receipt) behind a client's commands, and keeps its reply from the client. If the receipt
//! comes after too few or too many replies, the client must be closed. Until it comes, the command of a reply is only a *guess*:
//!
//! | a reply is proven if | because |
//! |---|---|
//! | a later receipt has come at its place | the replies before that receipt are as many as the commands |
//! | its command is the only one behind a receipt | no other command can have caused it |
//! | the server has accepted a proven `MULTI`, and has got no end of that transaction | no command runs |
//!
//! A script chooses the number of its replies, so it could hide another command's missing reply. A script therefore gets a receipt on each
//! side. Where that is impossible, the next receipt proves only the number of the replies.

use crate::protocol::receipt::{Form, Receipts};
use crate::serve::forward::bad_replies::BadReplies;
use bytes::BytesMut;
use redoubt_env::planted;
use std::collections::VecDeque;

/// The longest reply to the command for a receipt.
const OWN_REPLY_BYTES_MAX: usize = 1024;
/// The refusals of `PING` that last until the client's next login.
const LASTING_REFUSALS: [&[u8]; 3] = [b"-NOPERM ", b"-NOAUTH ", b"-ERR unknown command"];
/// The other replies with which a server leaves `PING` unanswered. A transaction stays open if the server refuses its `DISCARD`.
const PASSING_REFUSALS: [&[u8]; 6] = [
    b"-BUSY ",
    b"-LOADING ",
    b"-MASTERDOWN ",
    b"-MISCONF ",
    b"-OOM ",
    b"+QUEUED\r\n",
];

/// How far the proxy knows the command of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    Given,
    /// The next receipt may give it.
    Awaited,
    /// No receipt will give it.
    Lost,
}

/// A receipt that was asked for.
#[derive(Clone, Copy, Debug)]
struct Awaited {
    number: u64,
    form: Form,
    /// The number of the client's commands before it.
    commands: u64,
    /// Whether it separates a script from other commands.
    is_beside_script: bool,
}

/// The receipts of one dedicated connection.
#[derive(Debug)]
pub(crate) struct Pairing {
    receipts: Receipts,
    awaited: VecDeque<Awaited>,
    /// The number of the client's commands.
    commands: u64,
    /// The number of commands before the last receipt that has come.
    counted: u64,
    /// The number of the last command that shares its receipt with a script.
    last_mixed: u64,
    /// The number of the client's own last `PING`.
    last_ping: u64,
    /// The number of the last reply whose proof is lost.
    last_lost: u64,
    /// Whether the server only queues commands, as the table above says.
    pub(super) is_queueing: bool,
    /// Whether the server may accept `PING` from the connection's user.
    pub(super) may_ping: bool,
    /// Whether the server has said `BUSY` since the last receipt.
    pub(super) has_met_busy: bool,
    /// Whether the last bytes ended inside a frame.
    is_in_frame: bool,
    /// The bytes so far of an incoming frame that stands at the place of a receipt.
    own_reply: Option<Vec<u8>>,
}

impl Pairing {
    /// `key` MUST be random and secret.
    pub(crate) fn new(key: [u8; 16]) -> Self {
        Pairing {
            receipts: Receipts::new(key),
            awaited: VecDeque::new(),
            commands: 0,
            counted: 0,
            last_mixed: 0,
            last_ping: 0,
            last_lost: 0,
            is_queueing: false,
            may_ping: true,
            has_met_busy: false,
            is_in_frame: false,
            own_reply: None,
        }
    }

    /// Records that the server gets the client's next command. `is_mixed` says that a receipt is missing between it and a script.
    pub(super) fn on_command(&mut self, is_mixed: bool, is_ping: bool) {
        self.commands += 1;
        if is_ping {
            self.last_ping = self.commands;
        }
        if is_mixed {
            self.last_mixed = self.commands;
        }
    }

    /// Whether no receipt follows the client's last command.
    pub(super) fn lacks_receipt(&self) -> bool {
        self.awaited.back().map_or(self.counted, |last| last.commands) < self.commands
    }

    /// Whether no receipt follows the client's last command, or only one that the server may refuse. Such a refusal could take the place
    /// of a missing reply.
    pub(super) fn lacks_certain_receipt(&self) -> bool {
        self.lacks_receipt() || self.awaited.back().is_some_and(|last| last.form != Form::Unknown)
    }

    /// Asks for a receipt. The server MUST have all bytes of the client's commands, and MUST answer the next command at once.
    pub(super) fn ask(&mut self, form: Form, is_beside_script: bool, output: &mut BytesMut) {
        self.awaited.push_back(Awaited {
            number: self.receipts.ask(form, output),
            form,
            commands: self.commands,
            is_beside_script,
        });
    }

    pub(super) fn awaits_receipt(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Returns the number of commands that are proven to have all their replies.
    pub(super) fn counted(&self) -> u64 {
        self.counted
    }

    /// Whether a reply has lost its proof. The record of the client's state may be wrong then.
    pub(super) fn has_lost_proof(&self) -> bool {
        self.last_lost > 0
    }

    /// Returns the proof for the reply with this number, whose bytes have arrived.
    pub(crate) fn proof(&self, reply: u64) -> Proof {
        let before_next_receipt = self.awaited.front().map_or(self.commands, |next| next.commands);
        let is_alone = reply == self.counted + 1 && reply == before_next_receipt;
        if reply <= self.last_lost {
            Proof::Lost
        } else if reply <= self.counted || is_alone || self.is_queueing || planted::on("h37_count_is_proof") {
            Proof::Given
        } else {
            Proof::Awaited
        }
    }

    /// Takes a `piece` of one frame, which follows this many `replies`. `ends` says whether the frame is complete. Returns whether the
    /// piece answers the proxy's own command.
    pub(super) fn take(&mut self, piece: &[u8], ends: bool, replies: u64) -> Result<bool, BadReplies> {
        let begins = !std::mem::replace(&mut self.is_in_frame, !ends);
        let Some(&next) = self.awaited.front() else {
            return Ok(false);
        };
        // A subscriber's messages and other pushes may come before the receipt.
        if begins && replies == next.commands && matches!(piece.first(), Some(b'$' | b'-' | b'+')) {
            self.own_reply = Some(Vec::new());
        }
        let found = self.receipts.find(piece).map(|receipt| receipt.number);
        let Some(own_reply) = &mut self.own_reply else {
            // The receipt or its refusal has taken the place of a missing reply.
            let refuses_ping = piece.starts_with(b"-NOPERM ") && piece.ends_with(b" 'ping' command\r\n");
            return match found.is_some() || (begins && refuses_ping && self.last_ping <= replies) {
                true => Err(BadReplies::Miscounted),
                false => Ok(false),
            };
        };
        if own_reply.len() + piece.len() > OWN_REPLY_BYTES_MAX {
            return Err(BadReplies::Miscounted);
        }
        match found {
            Some(number) if ends && number == next.number => self.on_receipt(next),
            Some(_) => return Err(BadReplies::Miscounted),
            None => {
                own_reply.extend_from_slice(piece);
                if !ends {
                    return Ok(true);
                }
                let refusal = std::mem::take(own_reply);
                self.on_refusal(next, &refusal)?;
            }
        }
        self.own_reply = None;
        self.awaited.pop_front();
        Ok(true)
    }

    /// Fails if this many `replies` have passed the place of a receipt.
    pub(super) fn check(&self, replies: u64) -> Result<(), BadReplies> {
        match self.awaited.front() {
            Some(next) if replies > next.commands => Err(BadReplies::Miscounted),
            _ => Ok(()),
        }
    }

    fn on_receipt(&mut self, receipt: Awaited) {
        if self.last_mixed > self.counted {
            self.last_lost = receipt.commands;
        }
        self.counted = receipt.commands;
        self.has_met_busy = false;
        self.may_ping |= receipt.form == Form::Ping;
    }

    fn on_refusal(&mut self, receipt: Awaited, reply: &[u8]) -> Result<(), BadReplies> {
        let is_any = |starts: &[&[u8]]| starts.iter().any(|start| reply.starts_with(start));
        if is_any(&LASTING_REFUSALS) {
            self.may_ping = false;
        } else if !is_any(&PASSING_REFUSALS) {
            return Err(BadReplies::Miscounted);
        }
        // A busy server refuses scripts too.
        if reply.starts_with(b"-BUSY ") {
            self.has_met_busy = true;
        } else if receipt.is_beside_script {
            self.last_mixed = self.last_mixed.max(receipt.commands);
        }
        Ok(())
    }
}

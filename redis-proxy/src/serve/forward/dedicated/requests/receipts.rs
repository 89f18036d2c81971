//! Decides where a dedicated connection asks for a receipt, and with which command. [`Pairing`] checks the replies.
//!
//! A receipt ends each batch of commands that the proxy writes to the server. Some commands also get one before them, or on each side.

use super::{Requests, Route};
use crate::protocol::command_kind::begins_to_cache;
use crate::protocol::receipt::Form;
use crate::protocol::transaction::{Boundary, Phase};
use crate::serve::forward::dedicated::pairing::Pairing;
use crate::session::hold::{BusyState, RequestKind};
use bytes::BytesMut;
use redoubt_resp::request::{Name, RequestHead};

/// The receipts that a command needs. Each need includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    #[default]
    None,
    /// One before it, because the next one may come late or never.
    Before,
    /// One on each side, because the client chooses the reply.
    BothSides,
    /// The proxy acts on the reply, so it needs them even if the user may not send `PING`.
    Always,
}

/// The facts about a connection's last commands that decide its next receipt.
#[derive(Debug, Default)]
pub(super) struct Placement {
    /// The highest need of the commands since the last receipt.
    need: Need,
    /// Whether a further command would use up the client's `CLIENT CACHING`.
    follows_caching: bool,
    has_quit: bool,
    /// Whether the last receipt has aborted a transaction, or has used up `CLIENT CACHING`. No further command may then be forwarded.
    pub(super) has_changed_state: bool,
    /// Whether the client caches its reads. Without proof, those reads would wait like writes, and delay its invalidations.
    caches: bool,
    /// The number of a command that the server has not listed, unless the server has refused it. That may be `SUBSCRIBE` or `MULTI`
    /// under another name, and `PING` would then change the client's replies.
    unlisted: Option<u64>,
}

impl Requests {
    /// Makes this connection ask for receipts. The caller must then call [`Requests::end_batch`] before each write to the server.
    pub(crate) fn begin_pairing(&mut self, key: [u8; 16]) {
        self.pairing = Pairing::new(key);
        self.asks_for_receipts = true;
        self.pairing.is_queueing = self.sharing.state.is_in_transaction();
    }

    /// Asks for a receipt before the next command, if that command or the previous one needs it. Its kind MUST be in `self.kind`.
    pub(super) fn separate(&mut self, head: &RequestHead, may_block: bool, output: &mut BytesMut) {
        let (own, earlier) = (self.need_of(head, may_block), self.placement.need);
        let need = own.max(if earlier >= Need::BothSides {
            earlier
        } else {
            Need::None
        });
        let has_place = need > Need::None && self.has_place_for_receipt();
        let is_mixed = has_place && !self.ask(need, output) && need == Need::BothSides;
        let pairing = &mut self.pairing;
        pairing.on_command(is_mixed, head.command == Name::Ping);
        pairing.may_ping |= matches!(head.command, Name::Auth | Name::Hello | Name::Reset);
        pairing.is_queueing &= matches!(Boundary::of(head), None | Some(Boundary::Multi));
        let placement = &mut self.placement;
        placement.need = placement.need.max(own);
        placement.follows_caching =
            head.command == Name::Client && (placement.follows_caching || head.is(1, "caching"));
        placement.has_quit |= head.command == Name::Quit;
        placement.caches |= begins_to_cache(head);
    }

    /// Records the last command, if the server gets it and has not listed it. Call this once the command has its route.
    pub(super) fn note_if_unlisted(&mut self, head: &RequestHead) {
        let commands = self.server.as_ref().map(|server| &server.0);
        if !matches!(self.route, Route::Drop)
            && commands.is_some_and(|all| !all.is_empty() && all.get(head.name()).is_none())
        {
            let unlisted = &mut self.placement.unlisted;
            *unlisted = Some(unlisted.map_or(self.counts.commands, |_| u64::MAX));
        }
    }

    fn need_of(&self, head: &RequestHead, may_block: bool) -> Need {
        let is = |subcommand| head.is(1, subcommand);
        match head.command {
            Name::Acl if is("setuser") || is("deluser") => Need::Always,
            Name::Config if is("set") => Need::Always,
            Name::Client if is("kill") || is("list") => Need::Always,
            _ if self.kind == RequestKind::Anything => Need::BothSides,
            Name::Script | Name::Function if is("load") => Need::BothSides,
            _ if may_block || !self.scanner.holds_whole_command() => Need::Before,
            Name::Multi | Name::Quit => Need::Before,
            Name::Client if is("caching") => Need::Before,
            _ => Need::None,
        }
    }

    /// Whether the server would answer a further command at once, and with one frame.
    fn takes_own_command(&self) -> bool {
        let is_between_commands =
            self.counts.commands == self.counts.last_whole_command && self.paused.is_none();
        self.asks_for_receipts
            && is_between_commands
            && !self.counts.uncountable
            && !self.failed
            && !self.placement.has_quit
    }

    /// Whether the last command lacks a receipt, and the client would not notice one.
    fn has_place_for_receipt(&self) -> bool {
        self.pairing.lacks_receipt() && self.takes_own_command() && !self.would_notice_receipt()
    }

    fn would_notice_receipt(&self) -> bool {
        self.may_be_in_transaction() || self.placement.follows_caching
    }

    /// Asks for a receipt, unless it would add an error to the server's statistics for too little gain. Returns whether it has asked.
    fn ask(&mut self, need: Need, output: &mut BytesMut) -> bool {
        let has_only_replies = self.has_only_replies();
        let pairing = &mut self.pairing;
        // A busy server refuses barriers, so only a receipt lets the replies leave.
        let is_busy =
            self.busy_state == BusyState::Busy || (pairing.has_met_busy && !pairing.awaits_receipt());
        let form = if has_only_replies && !is_busy && pairing.may_ping && self.placement.unlisted.is_none() {
            Form::Ping
        } else if need == Need::Always || (has_only_replies && (is_busy || self.placement.caches)) {
            Form::Unknown
        } else {
            return false;
        };
        pairing.ask(form, need == Need::BothSides, output);
        self.placement.need = Need::None;
        true
    }

    /// Asks for a receipt behind the commands in `output`.
    pub(crate) fn end_batch(&mut self, output: &mut BytesMut) {
        if self.has_place_for_receipt() {
            self.ask(self.placement.need, output);
        }
    }

    /// Asks for a receipt behind the connection's last command. That may abort a transaction, whose rest then never runs here.
    pub(crate) fn ask_for_last_receipt(&mut self, output: &mut BytesMut) {
        if self.takes_own_command() && self.pairing.lacks_certain_receipt() {
            self.pairing.ask(Form::Unknown, false, output);
            self.placement.has_changed_state |= self.would_notice_receipt();
        }
    }

    /// Whether the server has sent more than one reply for each command, if it has sent `reply_count` in all. Without receipts, a surplus
    /// reply would pass for the reply to the client's next write.
    pub(crate) fn has_surplus(&self, reply_count: u64) -> bool {
        self.has_only_replies()
            && self.placement.unlisted.is_none()
            && !self.failed
            && reply_count > self.counts.commands
    }

    /// Records the reply to command `number`.
    pub(super) fn pair_reply(&mut self, number: u64, is_error: bool) {
        self.placement
            .unlisted
            .take_if(|unlisted| *unlisted == number && is_error);
        let pairing = &mut self.pairing;
        let is_alone = number == pairing.counted() + 1 && number == self.counts.commands;
        pairing.is_queueing |= is_alone && self.sharing.state.phase() == Phase::Open;
    }

    pub(crate) fn awaits_receipt(&self) -> bool {
        self.pairing.awaits_receipt()
    }

    /// Whether it is proven that no whole command can still run, or get a further reply.
    pub(crate) fn has_last_receipt(&self) -> bool {
        let is_counted = self.pairing.counted() >= self.counts.last_whole_command || self.pairing.is_queueing;
        !self.awaits_receipt() && is_counted
    }

    /// Whether the record of the client's state follows from proven replies alone.
    pub(super) fn has_proven_state(&self) -> bool {
        self.has_last_receipt() && !self.pairing.has_lost_proof()
    }
}

#[cfg(test)]
mod tests;

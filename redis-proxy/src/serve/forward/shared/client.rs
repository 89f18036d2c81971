//! Decides which bytes of one shared client may go to the shared connection. A *shared client* uses one server connection together with
//! other clients.
//!
//! Only these things go to the shared connection:
//!
//! - Whole *plain* commands, unchanged or with the arguments of their mend. A plain command needs no state on the connection.
//! - Whole [transactions](super::transaction) of such commands.
//! - A stand-in command for each command that the proxy answers itself.
//!
//! The proxy never sends an incomplete command there, or bytes that a server could parse differently than the proxy does. This module must
//! not access the state of other clients.

use super::in_flight_limit::InFlightLimit;
use super::pipeline::{ClientKey, ProvenReply};
use super::ready::{ClientWaker, ReadyList};
use super::shareable::{ConnectionNeed, ShareableCommands};
use super::transaction::Transaction;
use crate::protocol::command_keys::KeyedCommands;
use crate::protocol::transaction::Boundary;
use crate::serve::accept::abandoned::InputWatch;
use crate::serve::accept::incoming::IncomingClient;
use crate::serve::inspect::pause::WriteCommands;
use crate::serve::inspect::{CommandAction, inspect, names_set_repl};
use crate::serve::keep::ending::Ending;
use crate::serve::mend::{Form, Limits, mend};
use crate::session::hold::{Outbox, ReadKeys, runs_script};
use crate::session::upstream::conditions::Conditions;
use crate::session::upstream::protected_connections::Peers;
use bytes::{Bytes, BytesMut};
use redoubt_env::Env;
use redoubt_resp::request::{RequestError, RequestEvent, RequestHead, RequestScanner};
use redoubt_resp::stream::encoded;
use redoubt_types::BootTime;
use std::sync::Arc;
use std::task::{Context, Waker};

/// The server gets this command in place of a command that the proxy answers itself. The server sends exactly one reply, which the proxy
/// replaces with its own. MONITOR does not show this command.
const STAND_IN: &[u8] = b"*2\r\n$4\r\nPING\r\n$7\r\nredoubt\r\n";

/// A client's next step once it has all its replies.
#[derive(Debug)]
pub(super) enum AfterReplies {
    /// It stays on the shared connection.
    Stays,
    /// It is closed, after QUIT, an error or a drain.
    Ends(Ending),
    /// The client moves to a dedicated connection. `Some` holds the command that caused the move, whose bytes are still in the scanner.
    /// `None` means that the client's replies are too large, that it needs a login, that its group has dissolved, or that its
    /// anchor is due.
    Moves(Option<Box<RequestHead>>),
}

/// The result of scanning a client's bytes.
#[derive(Debug)]
pub(super) enum ParseOutcome {
    /// A command for the server. The fields are the command's bytes, an optional reply that replaces the server's reply, and whether the
    /// command runs a script.
    Command(Bytes, Option<Bytes>, bool),
    /// A read command for the server. Its reply depends only on these keys.
    Read(Bytes, ReadKeys),
    /// A transaction for the server: `MULTI`, the bytes after it, and the number of queued commands.
    Transaction(Bytes, BytesMut, usize),
    /// A transaction has begun. The client must move, unless the rest has arrived too. It may wait for the reply to `MULTI`.
    OpenTransaction,
    /// More bytes are needed.
    Incomplete,
    /// The client sends no more commands to the shared connection: see [`SharedClient::after_replies`].
    Stopped,
}

/// A shared client.
pub(super) struct SharedClient {
    /// The client's identity in the worker.
    pub(super) slot: ClientKey,
    /// The state that the client keeps when it moves between connections.
    pub(super) arrival: IncomingClient,
    /// The state behind `waker`.
    pub(super) waker_state: Arc<ClientWaker>,
    /// Puts the client on the ready list.
    pub(super) waker: Waker,
    /// The client's replies.
    pub(super) outbox: Outbox,
    /// The number of commands without a proven reply.
    pub(super) unanswered: usize,
    /// Whether the server has sent too few or too many replies around the client's commands. The client must then be dropped.
    pub(super) is_miscounted: bool,
    /// The limit for `unanswered`.
    pub(super) in_flight_limit: InFlightLimit,
    /// Whether the worker has stopped reading from the client until more of the client's replies arrive or are written.
    pub(super) is_full: bool,
    /// The next command, if it was scanned ahead. Its body is still in the scanner.
    pub(super) next: Option<RequestHead>,
    /// The client's next step once it has all its replies.
    pub(super) after_replies: AfterReplies,
    /// Whether the client is on the list of clients that must wait to send.
    pub(super) deferred: bool,
    /// When the client's input began to wait for the server, or for backpressure to end.
    pub(super) waiting_since: Option<BootTime>,
    /// When the client's input was last read. This is recorded only while a script keeps the server busy.
    pub(super) last_read_at: Option<BootTime>,
    /// Set during an outage.
    pub(super) input_watch: Option<Box<InputWatch>>,
    /// Scans the client's commands.
    pub(super) scanner: RequestScanner,
}

impl SharedClient {
    /// Creates the state of a client that has just arrived, and puts it on the `ready` list.
    pub(super) fn new(slot: ClientKey, arrival: IncomingClient, ready: Arc<ReadyList>) -> Self {
        let waker_state = ClientWaker::new(slot.key, ready);
        SharedClient {
            slot,
            arrival,
            waker: Waker::from(Arc::clone(&waker_state)),
            waker_state,
            outbox: Outbox::default(),
            unanswered: 0,
            is_miscounted: false,
            in_flight_limit: InFlightLimit::default(),
            is_full: false,
            next: None,
            after_replies: AfterReplies::Stays,
            deferred: false,
            waiting_since: None,
            last_read_at: None,
            input_watch: None,
            scanner: RequestScanner::new(),
        }
    }

    /// Takes the client's next command. If the command is a read and `keyed` knows its keys, the result includes the keys. If the command
    /// is a write that `held_writes` lists or whose mend is not shareable, the client moves to a dedicated connection.
    pub(super) fn take_command(
        &mut self,
        plain: &ShareableCommands,
        peers: &Peers,
        keyed: Option<&KeyedCommands>,
        held_writes: Option<&WriteCommands>,
    ) -> ParseOutcome {
        if !matches!(self.after_replies, AfterReplies::Stays) {
            return ParseOutcome::Stopped;
        }
        if held_writes.is_none()
            && let Some(outcome) = self.take_transaction(plain, peers)
        {
            return outcome;
        }
        // Only a dedicated connection waits for the end of a pause, or for the conditions of a mend.
        let mut form = None;
        let must_move = |head: &RequestHead, scanner: &RequestScanner| {
            form = Form::of(head, || scanner.whole_head(), peers);
            held_writes.is_some_and(|writes| writes.may_write(head))
                || form.is_some_and(|form| !form.is_shareable)
        };
        let (head, bytes, need) = match self.take_shareable(plain, must_move) {
            Ok(command) => command,
            Err(outcome) => return outcome,
        };
        if need == ConnectionNeed::Names {
            self.arrival.names.remember(&head);
            if let Some(listing) = &self.arrival.permit.listing {
                listing.set_names(&self.arrival.names);
            }
            return stand_in("+OK\r\n".to_owned());
        }
        match inspect(&head, || RequestHead::whole(&bytes), peers) {
            CommandAction::Refuse(code) => stand_in(format!("-{}\r\n", code.text())),
            CommandAction::ForwardUnlessSetRepl(code) if names_set_repl(&bytes) => {
                stand_in(format!("-{}\r\n", code.text()))
            }
            _ if form.is_some() => ParseOutcome::Command(with_mend(bytes, peers), None, runs_script(&head)),
            _ if keyed.is_some_and(|keyed| keyed.reads_only_named(&head)) => match ReadKeys::of(&head) {
                Some(keys) => ParseOutcome::Read(bytes, keys),
                None => ParseOutcome::Command(bytes, None, false),
            },
            _ => ParseOutcome::Command(bytes, None, runs_script(&head)),
        }
    }

    /// Takes the next commands if they are a transaction that may share the connection. Returns `None` for any other input.
    fn take_transaction(&mut self, plain: &ShareableCommands, peers: &Peers) -> Option<ParseOutcome> {
        self.scan_ahead();
        if !self.multi_is_next() {
            return None;
        }
        let input = &mut self.arrival.input;
        match Transaction::scan(input, plain, peers) {
            Transaction::Whole { len, queued } => {
                let Ok(Some(RequestEvent::Body { bytes, .. })) = self.scanner.next(input) else {
                    return None;
                };
                self.next = None;
                Some(ParseOutcome::Transaction(bytes, input.split_to(len), queued))
            }
            Transaction::Open => Some(ParseOutcome::OpenTransaction),
            Transaction::Unshareable => None,
        }
    }

    fn multi_is_next(&self) -> bool {
        let is_multi = self.next.as_ref().and_then(Boundary::of) == Some(Boundary::Multi);
        is_multi && self.scanner.holds_whole_multibulk() && self.arrival.login.is_none()
    }

    /// Answers the client's commands with `error`, which is the error of a busy server. None of the commands goes to the server. Returns
    /// `Incomplete` if more input is needed. Returns `Stopped` if the client must be closed or moved, or must first read some of its
    /// replies. All earlier commands MUST already have their replies.
    pub(super) fn refuse(&mut self, plain: &ShareableCommands, error: &str) -> ParseOutcome {
        while matches!(self.after_replies, AfterReplies::Stays) && !self.is_backlogged() {
            match self.take_shareable(plain, |_, _| false) {
                Ok(_) => self.outbox.refuse(format!("-{error}\r\n").as_bytes()),
                Err(ParseOutcome::Command(_, Some(last_reply), _)) => self.outbox.refuse(&last_reply),
                Err(outcome) => return outcome,
            }
        }
        ParseOutcome::Stopped
    }

    /// Takes the next command, if it is whole and lets the client stay. Otherwise returns the outcome as an error. After QUIT or a protocol
    /// error, that outcome holds the client's last reply.
    fn take_shareable(
        &mut self,
        plain: &ShareableCommands,
        must_move: impl FnOnce(&RequestHead, &RequestScanner) -> bool,
    ) -> Result<(RequestHead, Bytes, ConnectionNeed), ParseOutcome> {
        if self.arrival.login.is_some() {
            self.after_replies = AfterReplies::Moves(None);
            return Err(ParseOutcome::Stopped);
        }
        let head = match self.next_head() {
            Ok(head) => head.ok_or(ParseOutcome::Incomplete)?,
            Err(error) => {
                self.after_replies = AfterReplies::Ends(Ending::Closed);
                return Err(stand_in(format!("-ERR {error}\r\n")));
            }
        };
        let need = self.connection_need(plain, &head);
        if need == ConnectionNeed::Needs || must_move(&head, &self.scanner) {
            self.after_replies = AfterReplies::Moves(Some(Box::new(head)));
            return Err(ParseOutcome::Stopped);
        }
        // The command is whole, since a partial one needs a dedicated connection.
        let Ok(Some(RequestEvent::Body { bytes, .. })) = self.scanner.next(&mut self.arrival.input) else {
            return Err(ParseOutcome::Incomplete);
        };
        if need == ConnectionNeed::Quits {
            self.after_replies = AfterReplies::Ends(Ending::Closed);
            return Err(stand_in("+OK\r\n".to_owned()));
        }
        Ok((head, bytes, need))
    }

    /// Examines the next command without taking it. If the command needs a dedicated connection, the client can then move without waiting
    /// for the shared connection.
    pub(super) fn peek_command(&mut self, plain: &ShareableCommands) {
        if !matches!(self.after_replies, AfterReplies::Stays) {
            return;
        }
        self.scan_ahead();
        // A transaction that may be whole can't end a stall, so it waits like a plain command.
        let may_be_whole = self.multi_is_next() && !self.arrival.input.is_empty();
        let need = self.next.as_ref().map(|head| self.connection_need(plain, head));
        if need == Some(ConnectionNeed::Needs) && !may_be_whole {
            self.after_replies = AfterReplies::Moves(self.next.take().map(Box::new));
        }
    }

    /// Whether the client's next command runs a script, and would go to the shared connection.
    pub(super) fn script_is_next(&mut self, plain: &ShareableCommands) -> bool {
        if !matches!(self.after_replies, AfterReplies::Stays) {
            return false;
        }
        self.scan_ahead();
        self.next.as_ref().is_some_and(|head| {
            runs_script(head) && self.connection_need(plain, head) == ConnectionNeed::Plain
        })
    }

    /// Whether the client's next command may write, or begins a transaction. A large command waits on a dedicated connection instead.
    pub(super) fn write_is_next(&mut self, writes: &WriteCommands) -> bool {
        if !matches!(self.after_replies, AfterReplies::Stays) {
            return false;
        }
        self.scan_ahead();
        let is_write = self.next.as_ref().is_some_and(|head| writes.may_write(head));
        self.multi_is_next() || (is_write && self.scanner.holds_whole_command())
    }

    /// Whether the client has sent a command, or a part of one, that may still go to the server.
    pub(super) fn has_waiting_request(&self) -> bool {
        let has_head = self.next.is_some() || matches!(self.after_replies, AfterReplies::Moves(Some(_)));
        (has_head || !self.arrival.input.is_empty()) && !matches!(self.after_replies, AfterReplies::Ends(_))
    }

    /// Puts the next command's head into `next`. A protocol error is found again when the command is taken.
    fn scan_ahead(&mut self) {
        self.next = self.next_head().ok().flatten();
    }

    fn next_head(&mut self) -> Result<Option<RequestHead>, RequestError> {
        // The commands of a client that brings a login along are for the next connection.
        if self.next.is_some() || self.arrival.login.is_some() {
            return Ok(self.next.take());
        }
        match self.scanner.next(&mut self.arrival.input)? {
            Some(RequestEvent::Head(head)) => Ok(Some(head)),
            // A body follows its head, and the two are always taken together.
            Some(RequestEvent::Body { .. }) | None => Ok(None),
        }
    }

    /// Returns what the command needs from its connection. Its body is in the scanner.
    fn connection_need(&self, plain: &ShareableCommands, head: &RequestHead) -> ConnectionNeed {
        // Two kinds of command need a dedicated connection: an inline command, which the server could parse differently, and a large
        // command that has only partly arrived.
        if self.scanner.holds_whole_multibulk() {
            plain.connection_need(head)
        } else {
            ConnectionNeed::Needs
        }
    }

    /// Holds the client's oldest incoming reply.
    pub(super) fn hold(&mut self, reply: ProvenReply, now: BootTime) {
        reply.hold_in(&mut self.outbox, now);
        self.unanswered -= 1;
    }

    /// Receives a piece of a reply. `ends` says whether the reply is complete.
    pub(super) fn receive(&mut self, piece: &[u8], ends: bool, now: BootTime) {
        self.outbox.receive(piece, now);
        self.in_flight_limit.received(piece.len(), ends);
        if self.in_flight_limit.is_exceeded() && matches!(self.after_replies, AfterReplies::Stays) {
            // Move the client to a dedicated connection. There, the proxy reads from the server only as fast as the client reads its
            // replies.
            self.after_replies = AfterReplies::Moves(None);
        }
    }

    /// Records that the client is active.
    pub(super) fn on_input(&mut self, env: &Env) {
        if let Some(anchor) = &mut self.arrival.anchor {
            anchor.keep_alive(&mut Context::from_waker(&self.waker), env.now());
        }
        self.arrival
            .permit
            .update_listing(|listing| listing.mark_active(env));
    }

    /// Charges the client's replies to the memory budget.
    pub(super) fn update_charge(&mut self, env: &Env) {
        let waker = || self.waker.clone();
        let charge = &mut self.arrival.permit.charge;
        charge.set(&self.outbox, self.in_flight_limit.largest(), env, waker);
    }

    /// Whether one more of the client's commands may be sent.
    pub(super) fn has_space(&self) -> bool {
        self.in_flight_limit.has_space(self.unanswered, self.outbox.len())
    }

    /// Whether the client must take some of its replies before it is read again.
    pub(super) fn is_backlogged(&self) -> bool {
        !self.in_flight_limit.has_space(0, self.outbox.len())
    }

    /// Whether the client has no pending input, commands or replies.
    pub(super) fn is_idle(&self) -> bool {
        let quiet = self.unanswered == 0 && self.outbox.is_empty();
        quiet && self.arrival.input.is_empty() && self.next.is_none() && self.scanner.at_boundary()
    }

    /// Whether the client can now be closed or moved, as `after_replies` says. A drain does not wait until the client has read its replies.
    pub(super) fn may_detach(&self, is_draining: bool) -> bool {
        self.unanswered == 0
            && match self.after_replies {
                AfterReplies::Stays => false,
                AfterReplies::Ends(_) if !is_draining => self.outbox.is_empty(),
                // The move waits until all replies are released, which means that the proxy may write them to the client. Released replies
                // that are still in the outbox move with the client.
                AfterReplies::Ends(_) | AfterReplies::Moves(_) => !self.outbox.has_held(),
            }
    }
}

/// Returns the command that the server gets in place of one whose [`Form`] is shareable.
fn with_mend(bytes: Bytes, peers: &Peers) -> Bytes {
    let command = RequestHead::whole(&bytes);
    let args = command.and_then(|it| mend(&it, peers, &Conditions::default(), Limits::default()).args);
    args.map_or(bytes, |args| {
        encoded(&Vec::from_iter(args.iter().map(|arg| &arg[..])))
    })
}

fn stand_in(reply: String) -> ParseOutcome {
    ParseOutcome::Command(Bytes::from_static(STAND_IN), Some(reply.into()), false)
}

#[cfg(test)]
mod tests;

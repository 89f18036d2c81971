//! Follows one client's commands and replies, and decides which bytes its next master gets. This module does no I/O.
//!
//! ```text
//! the client sends     AUTH app secret   SELECT 2   INCR a   INCR b
//! the old master says  +OK               +OK        :1       (drained)
//! the new master gets  AUTH app secret   SELECT 2            INCR b
//! the client gets      +OK               +OK        :1       :1
//! ```
//!
//! A command counts as answered only once its whole reply is written to the client. So a reply that was lost on its way leaves a command
//! that may have run, and only [`Ending::Drained`] proves that it has not.

mod own_commands;
mod replies;
mod runs;
mod unanswered;

use super::budget::Share;
use super::commands::{Kind, change_nothing, with_remaining_timeout};
use super::ending::Ending;
use super::scripts::{ClientScripts, ScriptStore};
use super::stream_ends;
use crate::protocol::client_state::{ClientState, Effect, FormerLogin, Repeated, Subscriber};
use crate::protocol::expected::Expected;
use crate::protocol::resp_version::Protocol;
use crate::protocol::subscriptions::{self, Subscriptions, changes_subscriptions};
use crate::protocol::transaction::Phase;
use bytes::{Buf, Bytes, BytesMut};
use own_commands::OwnCommands;
use redoubt_env::planted;
use redoubt_resp::command_table::Fact;
use redoubt_resp::reply::ReplyScanner;
use redoubt_resp::request::{Name, RequestEvent, RequestHead, RequestScanner};
use redoubt_types::limits::REQUEST_HEAD_ARG_BYTES_MAX;
use redoubt_types::{BootTime, Epoch};
use std::sync::Arc;
use std::time::Duration;
use unanswered::Unanswered;

/// An idle client keeps its input buffer if no read has needed more than this.
const IDLE_BYTES_MAX: usize = 512;
const OVER_BUDGET: &str = "the client has more unanswered commands than --kept-bytes-max allows";
const REFUSED: &str = "the new master refuses the client's login, database, scripts or transaction";

/// The piece of a command that the scanner returns together with its head.
struct FirstPiece {
    head: RequestHead,
    bytes: Bytes,
    is_last: bool,
    /// Whether the master was asked for the ends of the streams that the command reads, or must not be asked.
    has_stream_ends: bool,
}

/// A change of the client's state that waits until the client has got its command's reply.
enum Expect {
    State(Effect),
    Subscription(Box<subscriptions::Change>),
}

/// One client's exchange with its masters.
pub(super) struct Conversation {
    /// The client's bytes that no master has got.
    input: BytesMut,
    has_large_input: bool,
    scanner: RequestScanner,
    /// Whether the scanner has seen the start of `input`, and waits for more.
    is_scanning: bool,
    /// A command that has left `input`, and waits for the replies before it.
    held: Option<Box<FirstPiece>>,
    /// The kind of the command that is being passed on.
    kind: Kind,
    /// The bytes that the master gets next.
    output: Bytes,
    unanswered: Unanswered,
    expected: Expected<Expect>,
    /// The number of the client's commands that were passed on, and of their replies.
    commands: u64,
    replies: u64,
    reply_scanner: ReplyScanner,
    reply_start: Vec<u8>,
    /// The bytes that the client gets before any others: a reply of the proxy's own, or messages that came between hidden replies.
    pub(super) own_reply: BytesMut,
    own_commands: Option<Box<OwnCommands>>,
    /// Whether the incoming frame answers one of `own_commands`.
    is_frame_hidden: bool,
    /// The number of replies at the last [`Conversation::take_login`] for this master.
    login_taken_at: Option<u64>,
    state: ClientState,
    scripts: ClientScripts,
    /// Whether the master was not yet asked for the scripts. A subscriber's server may refuse that question.
    are_scripts_due: bool,
    /// Set by the first command about subscriptions.
    subscriptions: Option<Box<Subscriptions>>,
    /// Whether the proxy may ask for the ends of streams.
    pub(super) asks_for_stream_ends: bool,
    /// Whether a master has accepted a command.
    was_served: bool,
    /// Whether only an earlier master has served the client without a login.
    may_need_login: bool,
    /// Whether the client watches keys at an earlier master. Its next transaction must not run, because the keys may have changed.
    has_lost_watch: bool,
    /// Whether that transaction's `EXEC` has come while replies can't be matched. The master then gets the end of the input instead.
    pub(super) is_cut: bool,
    /// Whether the open transaction has a command whose bytes were dropped.
    has_partial_transaction: bool,
    /// Since when the oldest unanswered command has waited for its reply.
    waiting_since: BootTime,
    /// The number of the command that may have been blocked at an earlier master.
    resumed_command: u64,
    /// The number of the last command that a failed master may have run.
    repeated_until: u64,
    /// Why the client can't be kept. Its bytes then pass unseen.
    obstacle: Option<&'static str>,
}

impl Conversation {
    pub(super) fn new(input: BytesMut, store: Arc<ScriptStore>, share: Share) -> Self {
        Conversation {
            input,
            has_large_input: true,
            scanner: RequestScanner::new(),
            is_scanning: false,
            held: None,
            kind: Kind::Ordinary,
            output: Bytes::new(),
            unanswered: Unanswered::new(share),
            expected: Expected::default(),
            commands: 0,
            replies: 0,
            reply_scanner: ReplyScanner::new(),
            reply_start: Vec::new(),
            own_reply: BytesMut::new(),
            own_commands: None,
            is_frame_hidden: false,
            login_taken_at: None,
            state: ClientState::default(),
            scripts: ClientScripts::new(store),
            are_scripts_due: false,
            subscriptions: None,
            asks_for_stream_ends: true,
            was_served: false,
            may_need_login: false,
            has_lost_watch: false,
            is_cut: false,
            has_partial_transaction: false,
            waiting_since: BootTime::default(),
            resumed_command: 0,
            repeated_until: 0,
            obstacle: None,
        }
    }

    /// Takes bytes from the client.
    pub(super) fn receive(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        self.has_large_input |= self.input.len() > IDLE_BYTES_MAX;
    }

    /// Returns how many of the client's bytes wait for a master.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.input.len()
    }

    /// Whether the client's commands wait until the master has sent further replies.
    pub(super) fn is_waiting(&self) -> bool {
        self.own_commands.is_some() || self.held.is_some()
    }

    /// Call this if the client takes no replies, and the input is full. A command that waits for earlier replies would then wait for ever.
    /// Returns whether the client can go on.
    pub(super) fn stop_waiting(&mut self) -> bool {
        match &mut self.held {
            // Without the ends of its streams, only a handover during the read closes the client.
            Some(read) if read.head.command == Name::Xread && !read.has_stream_ends => {
                read.has_stream_ends = true
            }
            _ => self.give_up("the client reads no reply before it has sent all its commands"),
        }
        self.obstacle.is_none()
    }

    /// Whether a command waits until the client has got the earlier replies.
    pub(super) fn waits_for_client(&self) -> bool {
        self.held.is_some() && self.own_commands.is_none()
    }

    /// Whether the next master gets the client's scripts before any command.
    pub(super) fn has_scripts(&self) -> bool {
        !self.is_subscribed() && self.scripts.question().is_some()
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.subscriptions.as_ref().is_some_and(|it| it.is_subscribed())
    }

    /// Returns since when the oldest unanswered command has waited, if there is one.
    pub(super) fn waiting_since(&self) -> Option<BootTime> {
        (!self.unanswered.is_empty()).then_some(self.waiting_since)
    }

    /// Whether a master has refused the client's state, or has answered nothing since it got the result of [`Conversation::take_login`].
    pub(super) fn may_be_refused(&self) -> bool {
        self.obstacle == Some(REFUSED) || self.login_taken_at == Some(self.replies)
    }

    /// Leaves it to the caller to repeat the login of a parked client, if the client has no further state. A subscriber never has.
    /// It has got all messages of `epoch`.
    pub(super) fn take_login(&mut self, epoch: Epoch) -> Option<FormerLogin> {
        let subscriptions = self
            .subscriptions
            .as_deref()
            .filter(|it| it.is_subscribed())
            .cloned();
        let subscriber = subscriptions.map(|subscriptions| Subscriber { epoch, subscriptions });
        let login = self.state.login(subscriber).filter(|_| !self.has_scripts())?;
        (self.own_commands, self.login_taken_at) = (None, Some(self.replies));
        (!planted::on("kept_without_login")).then_some(login)
    }

    /// Gives up on keeping the client.
    pub(super) fn give_up(&mut self, obstacle: &'static str) {
        self.obstacle.get_or_insert(obstacle);
    }

    /// Whether the client's next bytes may go straight to the master.
    pub(super) fn is_bypassed(&self) -> bool {
        self.obstacle.is_some() && !self.has_lost_watch && !self.is_waiting()
    }

    /// Passes the next bytes for the master to `send`, at most `room` in all. Returns whether there were any.
    pub(super) fn pass(
        &mut self,
        mut room: usize,
        now: impl Fn() -> BootTime,
        mut send: impl FnMut(&[u8]),
    ) -> bool {
        let full_room = room;
        while room > 0 && !self.is_cut {
            if self.output.is_empty() {
                match self.next_output(&now) {
                    Some(output) => self.output = output,
                    None => break,
                }
            }
            if self.output.len() > room {
                send(&self.output[..room]);
                self.output.advance(room);
                return true;
            }
            send(&self.output);
            room -= std::mem::take(&mut self.output).len();
        }
        room < full_room
    }

    fn next_output(&mut self, now: &impl Fn() -> BootTime) -> Option<Bytes> {
        if let Some(own_commands) = &mut self.own_commands {
            return own_commands.next_round().filter(|_| self.obstacle.is_none());
        }
        if let Some(first) = self.held.take() {
            return self.begin_command(*first, now);
        }
        if self.input.is_empty() {
            if std::mem::take(&mut self.has_large_input) {
                self.input = BytesMut::new();
            }
            return None;
        }
        if self.is_bypassed() {
            return Some(self.input.split().freeze());
        }
        if let Some(run) = self.take_run(now) {
            return Some(run);
        }
        let (head, event) = match self.scanner.next(&mut self.input) {
            Ok(Some(RequestEvent::Head(head))) => (Some(head), self.scanner.next(&mut self.input)),
            event => (None, event),
        };
        self.is_scanning = matches!(event, Ok(None)) && !self.input.is_empty();
        match (head, event) {
            (Some(head), Ok(Some(RequestEvent::Body { bytes, last }))) => self.begin_command(
                FirstPiece {
                    head,
                    bytes,
                    is_last: last,
                    has_stream_ends: false,
                },
                now,
            ),
            (None, Ok(Some(RequestEvent::Body { bytes, last }))) => {
                self.keep(&bytes, last);
                Some(bytes)
            }
            (_, Ok(_)) => None,
            // The serving cell finds the same error, and runs nothing after it.
            (_, Err(_)) => {
                self.give_up("the client has made a protocol error");
                Some(self.input.split().freeze())
            }
        }
    }

    /// Takes the [run](runs) at the start of the input, if none of its commands needs attention.
    fn take_run(&mut self, now: &impl Fn() -> BootTime) -> Option<Bytes> {
        let is_between_commands = self.scanner.at_boundary() && !self.is_scanning;
        let is_new = self.commands >= self.resumed_command;
        if !(is_between_commands && is_new && self.state.is_settled() && self.obstacle.is_none()) {
            return None;
        }
        let (len, count) = runs::measure(&self.input);
        let run = (count > 0).then(|| self.input.split_to(len).freeze())?;
        if self.unanswered.is_empty() {
            self.waiting_since = now();
        }
        self.commands += count;
        let dropped = self.unanswered.push_run(run.clone(), count);
        self.on_dropped(dropped);
        Some(run)
    }

    /// Returns the bytes that the master gets for the start of a command, unless the command must wait.
    fn begin_command(&mut self, first: FirstPiece, now: &impl Fn() -> BootTime) -> Option<Bytes> {
        if self.has_lost_watch && first.head.command == Name::Exec {
            // Only the earlier replies show whether the client still watches keys, and has a transaction.
            if !self.unanswered.is_empty() && self.obstacle.is_none() {
                self.held = Some(Box::new(first));
                return None;
            }
            if self.state.is_in_transaction() || self.obstacle.is_some() {
                return self.abort_transaction(first);
            }
        }
        let kind = Kind::of(&first.head);
        if let Some(questions) = self.questions_before(&first, kind) {
            // Only the earlier replies show whether the server will answer the questions.
            if self.unanswered.is_empty() {
                self.are_scripts_due &= questions.answers.is_some();
                self.own_commands = Some(Box::new(questions));
            }
            self.held = Some(Box::new(first));
            return self.own_commands.as_mut()?.next_round();
        }
        let FirstPiece {
            head, bytes, is_last, ..
        } = first;
        let may_be_queued = self.state.phase() != Phase::Closed;
        if may_be_queued && self.scripts.calls_missing(&head) {
            self.give_up("the new master lacks a script of the client's transaction");
            self.is_cut = true;
            return None;
        }
        (self.commands, self.kind) = (self.commands + 1, kind);
        let is_resumed = self.commands == self.resumed_command;
        if self.unanswered.is_empty() && !is_resumed {
            self.waiting_since = now();
        }
        self.record_command(&head, || RequestHead::whole(&bytes).filter(|_| is_last));
        self.keep(&bytes, is_last);
        let shortened =
            (is_resumed && is_last).then(|| with_remaining_timeout(&bytes, now().since(self.waiting_since)));
        Some(shortened.flatten().unwrap_or(bytes))
    }

    /// Records the state that the latest command may leave. `whole` returns all its arguments, if they have arrived.
    fn record_command(&mut self, head: &RequestHead, whole: impl Fn() -> Option<RequestHead>) {
        let (number, may_be_queued) = (self.commands, self.state.phase() != Phase::Closed);
        let is_login = matches!(head.command, Name::Auth | Name::Hello);
        let is_exact = !is_login && head.args.iter().all(|arg| arg.len() < REQUEST_HEAD_ARG_BYTES_MAX);
        let needs_whole = !is_exact && head.facts().has(Fact::Recorded);
        let effect = match needs_whole.then(&whole).flatten() {
            Some(whole) => self.state.on_command(number, &whole, true),
            None => self
                .state
                .on_command(number, head, is_exact && !head.is_partial()),
        };
        if self.obstacle.is_some() {
            return;
        }
        if let Some(effect) = effect {
            self.expected.push(number, Expect::State(effect));
        }
        if changes_subscriptions(head) {
            self.subscriptions.get_or_insert_default();
        }
        let expect = |change| self.expected.push(number, Expect::Subscription(Box::new(change)));
        let subscriptions = self.subscriptions.as_mut();
        if !subscriptions.is_none_or(|it| it.on_command((head, whole), may_be_queued, expect)) {
            self.give_up("the proxy can't record the client's subscriptions");
        } else if self.kind == Kind::Last {
            self.give_up("the client has changed how it gets replies");
        } else if self.expected.is_full() {
            self.give_up(OVER_BUDGET);
        }
    }

    /// Returns the commands that the master must answer before it gets the command `first`.
    fn questions_before(&self, first: &FirstPiece, kind: Kind) -> Option<OwnCommands> {
        let needs_scripts =
            self.are_scripts_due && (kind == Kind::Script || first.head.command == Name::Multi);
        let is_new_read = first.head.command == Name::Xread && first.is_last && !first.has_stream_ends;
        let questions = match () {
            () if needs_scripts => OwnCommands::new([Vec::new()].into(), self.scripts.question()),
            () if is_new_read && self.asks_for_stream_ends => {
                OwnCommands::asking(stream_ends::questions(&RequestHead::whole(&first.bytes)?))
            }
            () => return None,
        };
        let is_refused = self
            .subscriptions
            .as_ref()
            .is_some_and(|it| it.refuses_commands());
        let is_queued = match self.unanswered.is_empty() {
            true => self.state.is_in_transaction(),
            false => self.state.phase() != Phase::Closed,
        };
        let is_useless = is_queued || (is_refused && self.unanswered.is_empty()) || self.obstacle.is_some();
        (!is_useless && !questions.is_done()).then_some(questions)
    }

    fn keep(&mut self, piece: &Bytes, is_last: bool) {
        if self.obstacle.is_none() {
            let dropped = self.unanswered.push(piece.clone(), is_last, self.kind);
            self.on_dropped(dropped);
        }
    }

    /// Records the commands whose bytes exceed the budget, as if the server had accepted them. Their first arguments name their scripts.
    fn on_dropped(&mut self, dropped: Vec<(Kind, Bytes)>) {
        for (kind, start) in dropped {
            let is_script = RequestHead::first(&start, 1).is_some_and(|it| it.command == Name::Script);
            match RequestHead::first(&start, 2 + usize::from(is_script)) {
                Some(head) if kind == Kind::Script => self.scripts.record(&head, b"", false),
                _ => self.give_up(OVER_BUDGET),
            }
        }
    }

    /// Answers an `EXEC` as if a watched key had changed, and discards the transaction at the master.
    fn abort_transaction(&mut self, exec: FirstPiece) -> Option<Bytes> {
        if self.obstacle.is_some() || !exec.is_last {
            self.give_up("the client has lost its WATCH");
            self.is_cut = true;
            return None;
        }
        self.state.record(&exec.bytes, false);
        (self.has_lost_watch, self.has_partial_transaction) = (false, false);
        // No master gets this `EXEC`, so the next command takes its number.
        self.resumed_command = 0;
        self.scripts.end_transaction();
        self.own_reply.extend_from_slice(match self.state.protocol() {
            Protocol::Resp2 => b"*-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
        let discard = OwnCommands::new([vec![Repeated::new(&[b"DISCARD"], true)]].into(), None);
        self.own_commands.insert(Box::new(discard)).next_round()
    }

    /// Returns why the client can't go on with another master after `ending`. A read is repeated only within `wait_max`.
    pub(super) fn obstacle(&self, ending: Ending, now: BootTime, wait_max: Duration) -> Option<&'static str> {
        let Some((commands, _)) = self.unanswered.all().filter(|_| !self.has_partial_transaction) else {
            return Some(OVER_BUDGET);
        };
        let mut heads = commands.iter().filter_map(RequestHead::whole);
        let may_have_run = ending == Ending::Interrupted && !self.unanswered.is_empty();
        match () {
            () if self.obstacle.is_some() => self.obstacle,
            () if ending == Ending::Closed => Some("the server has closed the client"),
            () if self.has_partial_reply() => Some("the client has a part of a reply"),
            () if self.is_subscribed() && ending != Ending::Drained => Some("the client may miss messages"),
            () if self.scripts.has_too_many => {
                Some("the client has sent more scripts than the proxy records")
            }
            () if self.state.rounds().is_none() => {
                Some("the effect of one of the client's commands is unknown")
            }
            () if !may_have_run || planted::on("resent_without_proof") => {
                let waits = heads
                    .next()
                    .is_some_and(|head| stream_ends::may_skip_entries(&head));
                waits.then_some("the client's XREAD would skip entries")
            }
            // The read itself may have crashed the server.
            () if self.replies < self.repeated_until => {
                Some("two masters have failed during the client's read")
            }
            () if now.since(self.waiting_since) >= wait_max => Some("the client has waited too long"),
            () if !change_nothing(heads, self.state.is_in_transaction()) => {
                Some("a write of the client may have run")
            }
            () => None,
        }
    }

    /// Prepares the bytes for the next master. [`Conversation::obstacle`] MUST have returned `None` for `ending`.
    pub(super) fn rewind(&mut self, ending: Ending) {
        if ending == Ending::Interrupted {
            self.repeated_until = self.replies + self.unanswered.len();
        }
        if !self.unanswered.is_empty() {
            self.resumed_command = self.replies + 1;
        }
        let mut input = BytesMut::new();
        if let Some((commands, partial)) = self.unanswered.all() {
            input.extend(commands);
            input.extend_from_slice(partial);
        }
        input.extend(self.held.take().map(|first| first.bytes));
        input.extend_from_slice(&self.input);
        self.unanswered.clear();
        self.expected = Expected::default();
        self.state.forget_pending();
        self.subscriptions.iter_mut().for_each(|it| it.forget_pending());
        self.may_need_login = self.was_served && !self.state.has_logged_in();
        self.are_scripts_due = self.is_subscribed() && self.scripts.question().is_some();
        (self.input, self.has_large_input, self.output) = (input, true, Bytes::new());
        (
            self.scanner,
            self.is_scanning,
            self.reply_scanner,
            self.is_frame_hidden,
        ) = Default::default();
        (self.commands, self.login_taken_at) = (self.replies, None);
        self.has_lost_watch = self.state.is_watching() && !planted::on("kept_watch_is_forgotten");
        let rounds = self
            .state
            .rounds()
            .map(|rounds| OwnCommands::new(rounds, self.scripts.question()));
        self.own_commands = rounds.filter(|it| !it.is_done()).map(Box::new);
    }
}

#[cfg(test)]
mod tests;

//! The request path: a client's bytes in, the server's bytes out.
//!
//! Decides what of each command goes to the server: its own bytes unchanged, or a *marker* in its place when
//! it is refused. A marker is a command that no server knows, so the server itself answers with an error, in
//! order, aborts an open MULTI, and keeps silent under CLIENT REPLY OFF; on the way back the error's text is
//! replaced ([`super::replies`]). A WAIT becomes a script that gives its answer, for the same reasons, and a CLIENT PAUSE
//! something that the server would let the same clients do. Promises that no byte of a command leaves before its head was inspected.
//! Must not know a socket.

mod kinds;

use super::inspect::{RefusalCode, Verdict, inspect, names_set_repl};
use super::peers::Peers;
use super::protocol::{Hello, hello};
use super::redacted::Redacted;
use super::shared::Names;
use super::shared::plain::{Fit, Plain};
use super::ties::Ties;
use super::wait::Wait;
use crate::hold::{Asked, ServerCommands, ServerIs};
use crate::pause::Writes;
use bytes::{BufMut, BytesMut};
use kinds::{Answering, answering, begins_to_cache, changes_functions, subscribes};
use redoubt_env::planted;
use redoubt_resp::request::{RequestError, RequestEvent, RequestHead, RequestScanner};
use redoubt_resp::stream::encode_command;
use redoubt_types::limits::{LINE_BYTES_MAX, REQUEST_HOLD_BYTES_MAX};
use std::sync::Arc;
use std::time::Duration;

/// What happens to the bytes of the command in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Forward,
    Drop,
    /// Depends on its bytes: dropped if they name `set_repl`.
    ForwardUnlessSetRepl(RefusalCode),
}

/// What one call to [`Requests::pass`] came upon.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Passed {
    /// Markers that were sent in the place of refused commands.
    pub markers: usize,
    /// Whether MONITOR was sent.
    pub monitor: bool,
    /// Whether the client has begun to cache what it reads.
    pub caches: bool,
    /// For how long nothing more may be passed on; [`Duration::MAX`] for as long as the caller will have it.
    pub pause: Option<Duration>,
    /// Whether a pause of clients was asked for: nothing more is to be passed on before its answer is there.
    pub asked: bool,
    /// Answers from which something is to be left out, by their numbers.
    pub redacted: Vec<(u64, Redacted)>,
    /// The same of one that has no number.
    pub redacts_any: bool,
    /// What the client did wrong, once.
    pub error: Option<Offence>,
}

/// A protocol error of a client. Nothing more of what it sends is passed on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Offence {
    /// The server was given bytes that make it answer with that very error and close the connection.
    LeftToServer,
    /// It happened within a command of which the server has a part. The server must get no more, so that the
    /// part is never executed; the client gets this line.
    Midway(String),
}

/// Why a command that may be answered with anything is not passed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The server is busy: it is to be refused, once everything before it is answered.
    Refusable,
    /// It is not known whether the server is: it is to be asked.
    Unasked,
}

/// The state of one client's request path.
#[derive(Debug)]
pub struct Requests {
    scanner: RequestScanner,
    peers: Peers,
    /// What every marker's name begins with.
    marker_prefix: Arc<str>,
    route: Route,
    /// Whether a head was taken whose first bytes were not.
    body_due: bool,
    /// What has come of a command that depends on its bytes.
    undecided: BytesMut,
    /// Whether a part of the command in progress has been given to the server.
    midway: bool,
    failed: bool,
    /// The command with which the client came here from a shared connection.
    first: Option<RequestHead>,
    /// What the server says of its commands, if the client may go back there.
    plain: Option<Arc<Plain>>,
    ties: Ties,
    /// What the client has said about itself.
    names: Names,
    /// Commands that the server has got, or a part of.
    commands: u64,
    /// How many of them there were with the last one that is whole.
    whole: u64,
    /// How many of them there were with the last one that may wait.
    waits_until: u64,
    /// Whether answers don't tell which commands were answered.
    uncountable: bool,
    /// A WAIT that is answered once its pause is over.
    paused: Option<Wait>,
    /// Whether the client has begun a transaction, and whether something was queued in it that may write.
    multi: Option<bool>,
    /// How many commands were queued in it, and which answers of theirs something is to be left out of.
    queued: (usize, Vec<(usize, Redacted)>),
    /// Commands that may write are not passed on now.
    held: Option<Arc<Writes>>,
    /// Whether the next command is one of those.
    stalled: bool,
    /// Whether a script keeps the server busy.
    server_is: ServerIs,
    /// Why the next command is not passed on, if that depends on it.
    doubt: Option<Doubt>,
    /// The next command has been answered: nothing of it is passed on.
    skips: bool,
    /// In which commands' answers the server itself speaks.
    server: Option<Arc<ServerCommands>>,
    /// What was asked of the server since that was last taken.
    asked: Vec<Asked>,
    /// Whether the client has ever asked for messages.
    has_subscribed: bool,
    /// Whether a command that changes functions was passed on since that was last taken.
    changes_functions: bool,
}

impl Requests {
    /// The request path of a new connection.
    pub fn new(peers: Peers, marker_prefix: Arc<str>) -> Self {
        let scanner = RequestScanner::new();
        Requests {
            scanner,
            peers,
            marker_prefix,
            route: Route::Forward,
            body_due: false,
            undecided: BytesMut::new(),
            midway: false,
            failed: false,
            first: None,
            plain: None,
            ties: Ties::default(),
            names: Names::default(),
            commands: 0,
            whole: 0,
            waits_until: 0,
            uncountable: false,
            paused: None,
            multi: None,
            queued: Default::default(),
            held: None,
            stalled: false,
            server_is: ServerIs::Free,
            doubt: None,
            skips: false,
            server: None,
            asked: Vec::new(),
            has_subscribed: false,
            changes_functions: false,
        }
    }

    /// In which commands' answers the server itself speaks; before that is known, in none's.
    pub fn know_server(&mut self, commands: Option<Arc<ServerCommands>>) {
        self.server = commands;
    }

    /// Whether that is known.
    pub fn knows_server(&self) -> bool {
        self.server.is_some()
    }

    /// What was asked of the server since this was last called, `None` when answers don't tell any more what they are to.
    pub fn take_asked(&mut self) -> Option<impl Iterator<Item = Asked>> {
        let asked = self.asked.drain(..);
        (!self.uncountable).then_some(asked)
    }

    /// The client said this on an earlier connection, and it was said again on this one.
    pub(super) fn has_said(&mut self, head: &RequestHead) {
        self.follow(head);
        self.ties.passed(head, false, true);
    }

    /// The same, of a client that comes from a shared connection, with the command `first` if its bytes are still in
    /// `scanner`, and may go back there.
    pub(super) fn moved(
        self,
        scanner: RequestScanner,
        first: Option<RequestHead>,
        plain: Arc<Plain>,
        names: Names,
    ) -> Self {
        Requests {
            scanner,
            first,
            names,
            plain: Some(plain),
            ..self
        }
    }

    /// What the client has said about itself, and whether it may speak another version of RESP than when it came.
    pub(super) fn into_names(self) -> (Names, bool) {
        (self.names, self.ties.said_hello())
    }

    /// Whether there is something to pass on although nothing was read yet.
    pub(super) fn has_pending(&self) -> bool {
        self.first.is_some()
    }

    /// From now on commands that may write are not passed on; or again are.
    pub fn hold_writes(&mut self, writes: Option<Arc<Writes>>) {
        self.held = writes;
    }

    /// Whether the next command waits because it may write.
    pub fn is_stalled(&self) -> bool {
        self.stalled
    }

    /// Whether a script keeps the server busy. It refuses every other then; but a script might have said the same itself, had it
    /// been executed. So none is passed on unless the server is free, and the refusal is certain.
    pub fn server_is(&mut self, server_is: ServerIs) {
        self.server_is = server_is;
    }

    /// Why the next command is not passed on, if that depends on whether the server is busy.
    pub fn doubt(&self) -> Option<Doubt> {
        self.doubt
    }

    /// The next command was refused.
    pub fn refuse_next(&mut self) {
        self.skips = true;
        self.doubt = None;
    }

    /// How many answers the client is owed in all, if it could go back to a shared connection once it has had them.
    pub(super) fn owes_before_leaving(&self) -> Option<u64> {
        let quiet = self.scanner.at_boundary() && !self.body_due && !self.failed && self.first.is_none();
        (self.plain.is_some() && quiet && self.ties.are_loose()).then_some(self.commands)
    }

    /// How many answers the client is owed for whole commands, `None` while that can't be told: when it listens to channels, for
    /// one. `answers` is how many it was given.
    pub(super) fn owes(&self, answers: u64) -> Option<u64> {
        let blocked = self.paused.is_some() || answers < self.waits_until;
        (!self.uncountable && !blocked).then_some(self.whole)
    }

    /// Whether a blocking command is unanswered after `answers` answers.
    pub(super) fn is_blocked(&self, answers: u64) -> bool {
        answers < self.waits_until
    }

    /// Whether the server has executed every command after `answers` answers.
    pub(super) fn is_settled(&self, answers: u64) -> bool {
        !self.uncountable && self.multi.is_none() && answers >= self.commands
    }

    pub(super) fn has_subscribed(&self) -> bool {
        self.has_subscribed
    }

    /// Whether a command that changes functions was passed on since the last call.
    pub(super) fn take_function_change(&mut self) -> bool {
        std::mem::take(&mut self.changes_functions)
    }

    /// Whether something goes to the server when a pause is over, whatever the client sends.
    pub fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    /// Takes from `input` what can be decided and puts what the server gets behind what is in `output`. Stops
    /// when `output` has `output_bytes_max`, so that a client that sends faster than its server reads is not
    /// copied without bound. Returns nothing more after an [`Offence`]. After a pause it is to be called again when
    /// that is over, and not before.
    pub fn pass(&mut self, input: &mut BytesMut, output: &mut BytesMut, output_bytes_max: usize) -> Passed {
        let mut passed = Passed::default();
        (self.stalled, self.doubt) = (false, None);
        if let Some(wait) = self.paused.take() {
            wait.encode(output);
        }
        // The first bytes of a command come with its head and wait in the scanner: they are always taken.
        while !self.failed && self.paused.is_none() {
            if !self.body_due && (passed.asked || output.len() >= output_bytes_max) {
                break;
            }
            let event = match self.first.take() {
                Some(first) => Ok(Some(RequestEvent::Head(first))),
                None => self.scanner.next(input),
            };
            match event {
                Ok(Some(RequestEvent::Head(_))) if std::mem::take(&mut self.skips) => {
                    self.body_due = true;
                    self.route = Route::Drop;
                }
                Ok(Some(RequestEvent::Head(head))) if self.doubt_of(&head).is_some() => {
                    self.doubt = self.doubt_of(&head);
                    self.first = Some(head);
                    break;
                }
                Ok(Some(RequestEvent::Head(head))) if self.is_held(&head) => {
                    self.first = Some(head);
                    self.stalled = true;
                    break;
                }
                Ok(Some(RequestEvent::Head(head))) => {
                    self.body_due = true;
                    self.follow(&head);
                    self.commands += 1;
                    let asked = self.server.as_ref().map(|server| server.asked(&head));
                    self.asked.push(asked.unwrap_or(Asked::Anything));
                    passed.caches |= begins_to_cache(&head);
                    self.has_subscribed |= subscribes(&head);
                    self.changes_functions |= changes_functions(&head);
                    match answering(&head) {
                        Answering::AtOnce => {}
                        Answering::MayWait => self.waits_until = self.commands,
                        Answering::Otherwise => self.uncountable = true,
                    }
                    if let Some(plain) = &self.plain {
                        let fit = plain.fit(&head);
                        // One that the server does not know leaves nothing either; libraries try SETINFO on every server.
                        let tries =
                            head.is(0, "client") && head.is(1, "setinfo") && !plain.knows("client|setinfo");
                        let remembers = fit == Fit::Names && self.ties.is_executed();
                        if remembers {
                            self.names.remember(&head);
                        }
                        if let Some(Hello::Version(Some(name))) = hello(&head) {
                            self.names.remember_name(name);
                        }
                        let is_plain = fit == Fit::Plain || remembers || tries;
                        let may_be_shared = fit == Fit::Plain && self.scanner.holds_whole_multibulk();
                        self.ties.passed(&head, is_plain, may_be_shared);
                    }
                    self.route = match inspect(&head, || self.scanner.whole_head(), &self.peers) {
                        Verdict::Forward => self.redact(&head, output, &mut passed),
                        Verdict::ForwardMonitor => {
                            passed.monitor = true;
                            Route::Forward
                        }
                        Verdict::ForwardUnlessSetRepl(code) => Route::ForwardUnlessSetRepl(code),
                        Verdict::Answer(wait) => {
                            // By a script of the proxy's own, which says nothing but what was asked for.
                            self.ask_instead(Asked::Command);
                            passed.pause = wait.pause;
                            match wait.pause {
                                Some(_) => self.paused = Some(wait),
                                None => wait.encode(output),
                            }
                            Route::Drop
                        }
                        Verdict::Pause(asked, _) if self.multi.is_none() => {
                            let marker = format!("{}{}", self.marker_prefix, asked.code());
                            // It is let do what the client asks for, by its users' rights, and answered with its name.
                            encode_command(&[b"CLIENT", b"KILL", b"TYPE", marker.as_bytes()], output);
                            self.ask_instead(Asked::Command);
                            passed.markers += 1;
                            passed.asked = true;
                            Route::Drop
                        }
                        Verdict::Pause(_, code) | Verdict::Refuse(code) => {
                            self.refuse(code, output, &mut passed)
                        }
                    };
                }
                Ok(Some(RequestEvent::Body { mut bytes, last })) => {
                    self.body_due = false;
                    if last {
                        self.whole = self.commands;
                    }
                    if let Route::ForwardUnlessSetRepl(code) = self.route {
                        // However it is cut, as much of it decides.
                        self.undecided.extend_from_slice(&bytes);
                        if !last && self.undecided.len() < REQUEST_HOLD_BYTES_MAX {
                            continue;
                        }
                        bytes = std::mem::take(&mut self.undecided).freeze();
                        let refused = names_set_repl(&bytes[..bytes.len().min(REQUEST_HOLD_BYTES_MAX)]);
                        self.route = if refused {
                            self.refuse(code, output, &mut passed)
                        } else {
                            Route::Forward
                        };
                    }
                    if self.route == Route::Forward {
                        output.extend_from_slice(&bytes);
                        self.midway = !last;
                    }
                }
                Ok(None) => break,
                Err(error) => {
                    self.failed = true;
                    passed.error = Some(self.offend(error, output));
                }
            }
        }
        passed
    }

    /// Why this command is not to be passed on: a busy server's refusal could not be told from what it may answer itself, as a script does, or
    /// MONITOR, which may be answered any number of times.
    fn doubt_of(&self, head: &RequestHead) -> Option<Doubt> {
        let doubt = match self.server_is {
            ServerIs::Free => return None,
            ServerIs::Busy => Doubt::Refusable,
            ServerIs::Unasked => Doubt::Unasked,
        };
        let asked = self.server.as_ref().map(|server| server.asked(head));
        let is_lost = matches!(answering(head), Answering::Otherwise);
        let is_doubtful = !self.uncountable
            && self.multi.is_none()
            && (asked == Some(Asked::Anything) || (is_lost && asked.is_some()));
        is_doubtful.then_some(doubt)
    }

    /// Takes note of an answer from which something is to be left out, and asks for more than the client does if need be.
    fn redact(&mut self, head: &RequestHead, output: &mut BytesMut, passed: &mut Passed) -> Route {
        let ends_multi = head.is(0, "exec") && !self.queued.1.is_empty();
        let redacted = if ends_multi {
            Some(Redacted::Exec(std::mem::take(&mut self.queued.1)))
        } else {
            Redacted::of(head)
        };
        let Some(redacted) = redacted else {
            return Route::Forward;
        };
        if self.uncountable {
            passed.redacts_any = true;
            return Route::Forward;
        }
        let question = redacted.question(head);
        if self.multi.is_some() {
            self.queued.1.push((self.queued.0 - 1, redacted));
        } else {
            passed.redacted.push((self.commands, redacted));
        }
        let Some(question) = question else {
            return Route::Forward;
        };
        let question: Vec<&[u8]> = question.iter().map(|arg| &arg[..]).collect();
        encode_command(&question, output);
        Route::Drop
    }

    /// Whether a command is not to be passed on now.
    fn is_held(&self, head: &RequestHead) -> bool {
        let Some(writes) = &self.held else {
            return false;
        };
        writes.may_write(head) || (head.is(0, "exec") && self.multi == Some(true))
    }

    /// Takes note of what is queued in a transaction. What may write is known only while it is held.
    fn follow(&mut self, head: &RequestHead) {
        let is = |word: &str| head.is(0, word);
        if is("multi") && head.arg_count == 1 {
            if self.multi.is_none() {
                self.queued = Default::default();
            }
            self.multi.get_or_insert(false);
        } else if is("exec") || is("discard") || is("reset") {
            self.multi = None;
        } else if let Some(may_write) = &mut self.multi {
            // This one is never queued.
            self.queued.0 += usize::from(!is("watch"));
            *may_write |= self.held.as_ref().is_none_or(|writes| writes.may_write(head));
        }
    }

    /// The server is asked something else than what the client asked last.
    fn ask_instead(&mut self, asked: Asked) {
        if let Some(last) = self.asked.last_mut() {
            *last = asked;
        }
    }

    fn refuse(&mut self, code: RefusalCode, output: &mut BytesMut, passed: &mut Passed) -> Route {
        self.ask_instead(Asked::NoData);
        if planted::on("refused_without_a_reply") {
            return Route::Drop;
        }
        let name = format!("{}{:02}", self.marker_prefix, code.get());
        encode_command(&[name.as_bytes()], output);
        passed.markers += 1;
        Route::Drop
    }

    fn offend(&mut self, error: RequestError, output: &mut BytesMut) -> Offence {
        if self.midway {
            return Offence::Midway(format!("-ERR {error}"));
        }
        provoke(error, output);
        self.asked.push(Asked::NoData);
        Offence::LeftToServer
    }
}

/// Puts the shortest bytes that make a server answer with `error`, at the beginning of a command. The client's
/// own would do, if the server were as strict as our scanner is.
fn provoke(error: RequestError, output: &mut BytesMut) {
    let endless = |begin: &[u8], output: &mut BytesMut| {
        output.put_slice(begin);
        output.put_bytes(b'1', LINE_BYTES_MAX + 1);
    };
    match error {
        RequestError::InvalidMultibulkLength => output.put_slice(b"*x\r\n"),
        RequestError::InvalidBulkLength => output.put_slice(b"*1\r\n$x\r\n"),
        RequestError::ExpectedDollar(got) => {
            output.put_slice(b"*1\r\n");
            // A server looks for the line's end with a search that a NUL stops.
            output.put_u8(if got == 0 { b'.' } else { got });
            output.put_slice(b"\r\n");
        }
        RequestError::TooBigCount => endless(b"*", output),
        RequestError::TooBigBulkCount => endless(b"*1\r\n$", output),
        RequestError::TooBigInline => endless(b"", output),
        RequestError::UnbalancedQuotes => output.put_slice(b"\"\r\n"),
    }
}

#[cfg(test)]
mod tests;

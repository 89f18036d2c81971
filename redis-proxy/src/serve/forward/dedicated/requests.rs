//! Decides which bytes the server gets for each command of a dedicated connection.
//!
//! A command is forwarded unchanged, unless the proxy refuses it. A refused command is replaced by a *marker*, which is a command that no
//! server knows. So the server itself replies with an error in the right order, aborts an open MULTI, and stays silent under CLIENT REPLY
//! OFF. The reply path then replaces the error's text ([`super::replies`]).
//!
//! The proxy replaces two more commands, so that the server also produces their replies. A WAIT becomes a script that returns the reply to
//! the WAIT. A CLIENT PAUSE becomes a command that needs the same permissions as CLIENT PAUSE. The module `arguments` changes the
//! arguments of a few commands, and `mending` replaces those that a server replicates wrongly. A `CONFIG SET maxmemory` may get the
//! backlog's parameters too.
//!
//! No byte of a command is forwarded before the proxy has inspected the command's *head* (its name and first arguments). This module must
//! do no I/O.

mod arguments;
mod error_trigger;
mod expecting;
mod holding_back;
mod long_code;
mod mending;
mod owed_replies;
mod queued;
mod receipts;
mod routing;
mod setting_changes;
mod sharing;

use super::expect::Expect;
use super::pairing::Pairing;
use super::sharing_rules::SharingRules;
use crate::cell::settings::changes::Forwarded;
use crate::cell::shard::Unanswered;
use crate::protocol::command_kind::{begins_to_cache, changes_functions, may_block};
use crate::protocol::expected::Expected;
use crate::protocol::subscriptions::Subscriptions;
use crate::protocol::transaction::Phase;
use crate::serve::forward::shared::shareable::ShareableCommands;
use crate::serve::inspect::pause::WriteCommands;
use crate::serve::inspect::wait::Wait;
use crate::serve::inspect::{CodeSearch, RefusalCode};
use crate::serve::rewrite::cursors::CursorTag;
use crate::session::backlog::Backlog;
use crate::session::hold::{BusyState, RequestKind, ServerCommands};
use crate::session::upstream::protected_connections::Peers;
use bytes::{Bytes, BytesMut};
use error_trigger::append_error_trigger;
use mending::Mending;
use queued::QueuedCommands;
use receipts::Placement;
use redoubt_resp::command_table::Fact;
use redoubt_resp::request::{Name, RequestError, RequestEvent, RequestHead, RequestScanner};
use setting_changes::SettingChanges;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The treatment of the bytes of the command in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Forward,
    Drop,
    /// Refused if the code contains `set_repl`, and otherwise forwarded.
    ForwardUnlessSetRepl(RefusalCode),
    /// Buffered, and then mended if the server would replicate it wrongly. With a code, it is refused like [`Route::ForwardUnlessSetRepl`].
    Mend(Option<RefusalCode>),
}

/// The events of one call to [`Requests::pass`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Passed {
    /// The number of markers that were sent.
    pub markers: usize,
    /// Whether MONITOR was sent.
    pub monitor: bool,
    /// Whether the client has begun to cache its reads.
    pub caches: bool,
    /// How long forwarding must stop. [`Duration::MAX`] means that the client gave no timeout, so the caller chooses the limit.
    pub pause: Option<Duration>,
    /// Whether the client sent CLIENT PAUSE or UNPAUSE. Nothing more may be forwarded until the server has replied to the command that
    /// replaced it.
    pub asked: bool,
    /// Whether a command may make the proxy look at all its clients. It ends the pass, so that other tasks get their turn.
    pub lists_clients: bool,
    /// Whether a reply at an unknown position must be redacted.
    pub redacts_any: bool,
    /// The client's protocol error. It is reported once.
    pub error: Option<ProtocolError>,
}

/// A client's protocol error, or a refusal in the middle of a long command. The bytes that the client sends after the error are not forwarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProtocolError {
    /// The server got bytes that make it reply with the same error and close the connection.
    LeftToServer,
    /// The error is inside a command that the server has partly received. The server must get no more bytes, so that it never executes the
    /// partial command. The proxy sends this error line to the client.
    Midway(String),
}

/// The event that the next command waits for. If a command needs several events, it waits for the one that comes first here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitFor {
    /// The reply to an earlier blocking command.
    BlockedCommand,
    /// The replies to all earlier commands. The proxy must then refuse the command, because the server is busy.
    Refusal,
    /// A barrier, which shows whether the server is busy.
    BusyCheck,
    /// The end of a write pause or an outage.
    Writes,
    /// A current slot map, because the command shows the owners of the slots.
    SlotMap,
    /// The reply to an earlier command, which may change the conditions, begin a transaction or need rewrites.
    Reply,
    /// A call to [`Requests::set_conditions`].
    Conditions,
}

/// Numbers a connection's commands, so that replies can be matched to them.
#[derive(Debug, Default)]
struct CommandCounts {
    /// The number of commands that the server has received, wholly or in part.
    commands: u64,
    /// The number of the last whole command.
    last_whole_command: u64,
    /// The number of the last command that may block.
    last_blocking_command: u64,
    /// The number of the last blocking command behind which the server may have further commands.
    last_passed_command: u64,
    /// The numbers of the last commands that have an [`Expect::Read`], and an [`Expect::Edit`].
    last_read: u64,
    last_edit: u64,
    /// The number of the last reply.
    replies: u64,
    /// Whether replies can no longer be matched to commands.
    uncountable: bool,
    /// The number of the last command before that.
    last_counted: u64,
}

/// The effect of `CLIENT PAUSE … WRITE` or an outage on one connection.
#[derive(Debug, Default)]
struct WritePause {
    /// Set while commands that may write are held back.
    held_writes: Option<Arc<WriteCommands>>,
    /// Whether an outage holds them back. A large command then passes except for its last piece, so that the proxy can see the end of
    /// its client's input behind a command of any size.
    is_outage: bool,
    /// That last piece.
    last_piece: Option<Bytes>,
}

/// The state of one client's request path.
#[derive(Debug)]
pub(crate) struct Requests {
    scanner: RequestScanner,
    pub(super) peers: Peers,
    /// Whether commands wait here until an earlier blocking command has its reply. The server would run them once a drain has ended that
    /// command. The caller must record the replies.
    pub(super) holds_behind_blocked: bool,
    /// Whether the next command describes the cluster, and the caller was told to refresh the slot map first.
    has_asked_for_map: bool,
    /// The prefix of every marker's name.
    marker_prefix: Arc<str>,
    route: Route,
    /// Whether the scanner has returned a command's head, but not yet the first bytes of that command.
    body_due: bool,
    /// The bytes received so far of a command whose route depends on its content.
    undecided: BytesMut,
    /// Set with [`Route::ForwardUnlessSetRepl`].
    code_search: Option<Box<CodeSearch>>,
    /// Whether the server has received part of the command in progress.
    midway: bool,
    failed: bool,
    /// The next command, if its head was already scanned. The head may have been scanned while the client still used a shared connection.
    first: Option<RequestHead>,
    /// The table of commands that may use a shared connection, if the client may return to one.
    plain: Option<Arc<ShareableCommands>>,
    sharing: SharingRules,
    counts: CommandCounts,
    expected: Expected<Expect>,
    /// The kind of the command in progress.
    kind: RequestKind,
    /// The kind in the newest [`Expect::Kind`], and in the last one that has left the queue.
    queued_kind: RequestKind,
    answered_kind: RequestKind,
    pub(super) pairing: Pairing,
    asks_for_receipts: bool,
    placement: Placement,
    /// Set for a shard, while replies can be matched to commands.
    pub(super) unanswered: Option<Unanswered>,
    /// The tag for the cursors of scans.
    pub(super) cursor_tag: Option<CursorTag>,
    /// Whether a client may repeat the removal of a password, as it must at a shard.
    pub(super) repeats_removals: bool,
    /// The server's backlog, which a `CONFIG SET maxmemory` may have to shrink.
    pub(super) backlog: Option<Arc<Mutex<Backlog>>>,
    /// The backlog's size after such a command, until the connection has taken it.
    pub(super) shrunk_backlog: Option<u64>,
    /// Whether a read may leave before writes to other keys are committed.
    pub(super) allows_clean_reads: bool,
    /// Set if the connection mends commands.
    mending: Option<Mending>,
    /// A WAIT that is answered once its pause is over.
    paused: Option<Wait>,
    queued: QueuedCommands,
    write_pause: WritePause,
    /// Whether a script keeps the server busy.
    busy_state: BusyState,
    /// The event that the last pass has stopped for.
    pub(super) wait: Option<WaitFor>,
    /// Whether the proxy has answered the next command, which is therefore dropped.
    drops_next: bool,
    /// The commands whose replies come from the server itself, and not from a script or module.
    server: Option<Arc<ServerCommands>>,
    /// Whether the client has ever subscribed to messages.
    has_subscribed: bool,
    /// Set by the first command about subscriptions, until the last counted command has its reply.
    pub(super) subscriptions: Option<Box<Subscriptions>>,
    /// Whether a command that changes functions was forwarded since the last `take_function_change`.
    changes_functions: bool,
    settings: SettingChanges,
}

impl Requests {
    /// Creates the request path of a new connection.
    pub(crate) fn new(peers: Peers, marker_prefix: Arc<str>) -> Self {
        Requests {
            scanner: RequestScanner::new(),
            peers,
            holds_behind_blocked: false,
            has_asked_for_map: false,
            marker_prefix,
            route: Route::Forward,
            body_due: false,
            undecided: BytesMut::new(),
            code_search: None,
            midway: false,
            failed: false,
            first: None,
            plain: None,
            sharing: SharingRules::default(),
            counts: CommandCounts::default(),
            expected: Expected::default(),
            kind: RequestKind::Anything,
            queued_kind: RequestKind::Anything,
            answered_kind: RequestKind::Anything,
            pairing: Pairing::new([0; _]),
            asks_for_receipts: false,
            placement: Placement::default(),
            unanswered: None,
            cursor_tag: None,
            repeats_removals: false,
            backlog: None,
            shrunk_backlog: None,
            allows_clean_reads: false,
            mending: None,
            paused: None,
            queued: QueuedCommands::default(),
            write_pause: WritePause::default(),
            busy_state: BusyState::Free,
            wait: None,
            drops_next: false,
            server: None,
            has_subscribed: false,
            subscriptions: None,
            changes_functions: false,
            settings: SettingChanges::default(),
        }
    }

    /// Sets the table of commands whose replies come from the server itself, and not from a script or module. Until the table is set, the
    /// proxy assumes that any command may return any reply.
    pub(crate) fn know_server(&mut self, commands: Option<Arc<ServerCommands>>) {
        self.server = commands;
    }

    /// Whether the server's commands are known.
    pub(crate) fn knows_server(&self) -> bool {
        self.server.is_some()
    }

    /// Whether a command is waiting to be forwarded, even without new input.
    pub(crate) fn has_pending(&self) -> bool {
        self.first.is_some() || self.write_pause.last_piece.is_some()
    }

    pub(crate) fn has_subscribed(&self) -> bool {
        self.has_subscribed
    }

    /// Whether a command that changes functions was forwarded since the last call.
    pub(crate) fn take_function_change(&mut self) -> bool {
        std::mem::take(&mut self.changes_functions)
    }

    pub(crate) fn take_setting_changes(&mut self) -> Vec<Forwarded> {
        std::mem::take(&mut self.settings.unreported)
    }

    /// Whether a WAIT is pending. It is sent when its pause ends, even without new input.
    pub(crate) fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    /// Takes commands from `input`, as far as their route can be decided, and appends the bytes for the server to `output`. Stops when
    /// `output` holds `output_bytes_max` bytes. This limit bounds the memory for a client that sends faster than the server reads. Forwards
    /// nothing after a [`ProtocolError`]. If the result contains a pause, call this function again when the pause is over, and not before.
    pub(crate) fn pass(
        &mut self,
        input: &mut BytesMut,
        output: &mut BytesMut,
        output_bytes_max: usize,
    ) -> Passed {
        let (mut passed, commands_before) = (Passed::default(), self.counts.commands);
        self.wait = None;
        if let Some(wait) = self.paused.take() {
            wait.encode(output);
        }
        // The first bytes of a command arrive with its head and wait in the scanner. So the loop always takes these bytes, even if `output`
        // is full.
        while !self.failed && self.paused.is_none() {
            let is_last = passed.asked || passed.lists_clients;
            if !self.body_due && (is_last || output.len() >= output_bytes_max || self.awaits_commit()) {
                break;
            }
            let event = match (self.first.take(), self.write_pause.last_piece.take()) {
                (Some(first), _) => Ok(Some(RequestEvent::Head(first))),
                (None, Some(bytes)) => Ok(Some(RequestEvent::Body { bytes, last: true })),
                (None, None) => self.scanner.next(input),
            };
            match event {
                Ok(Some(RequestEvent::Head(_))) if std::mem::take(&mut self.drops_next) => {
                    self.body_due = true;
                    self.route = Route::Drop;
                }
                Ok(Some(RequestEvent::Head(head))) if self.is_behind_blocked() => {
                    self.first = Some(head);
                    self.wait = Some(WaitFor::BlockedCommand);
                    break;
                }
                Ok(Some(RequestEvent::Head(head))) => {
                    let form = self.form_to_mend(&head);
                    self.wait = self.wait_of(&head, form);
                    if self.wait.is_some() {
                        self.first = Some(head);
                        break;
                    }
                    self.body_due = true;
                    let commands = self.server.as_deref();
                    self.kind = commands.map_or(RequestKind::Anything, |it| it.kind_of(&head));
                    let may_block = may_block(&head, commands.map(|it| &it.0));
                    self.separate(&head, may_block, output);
                    self.track_command(
                        &head,
                        form.is_some_and(|it| !it.is_shareable),
                        may_block,
                        &mut passed,
                    );
                    self.route = self.route_command((&head, form.is_some()), output, &mut passed);
                    self.expect_kind(self.counts.commands, self.kind);
                    self.note_if_unlisted(&head);
                }
                Ok(Some(RequestEvent::Body { bytes, last: true })) if self.holds_last_piece() => {
                    self.write_pause.last_piece = Some(bytes);
                    self.wait = Some(WaitFor::Writes);
                    break;
                }
                Ok(Some(RequestEvent::Body { bytes, last })) => {
                    self.body_due = false;
                    match self.route {
                        Route::Forward => {
                            output.extend_from_slice(&bytes);
                            self.midway = !last;
                        }
                        Route::ForwardUnlessSetRepl(code) => {
                            self.pass_long_code(code, (&bytes, last), output, &mut passed);
                        }
                        Route::Mend(code) => self.pass_to_mend(code, (&bytes, last), output, &mut passed),
                        Route::Drop => {}
                    }
                    if last && !self.failed {
                        self.counts.last_whole_command = self.counts.commands;
                    }
                }
                Ok(None) => {
                    self.sharing.on_input_end();
                    break;
                }
                Err(error) => {
                    self.failed = true;
                    passed.error = Some(self.handle_protocol_error(error, output));
                }
            }
        }
        if let Some(mending) = &mut self.mending {
            mending.end_pass(self.first.is_some() && self.counts.commands == commands_before);
        }
        passed
    }

    /// Records the state that a command leaves on the connection.
    fn track_command(&mut self, head: &RequestHead, mends: bool, may_block: bool, passed: &mut Passed) {
        let phase = self.sharing.state.phase();
        self.queued
            .track(head, phase, self.write_pause.held_writes.as_deref());
        if phase == Phase::Closed {
            self.settings.forget_queued();
        }
        self.counts.commands += 1;
        passed.caches |= begins_to_cache(head);
        self.has_subscribed |= head.facts().has(Fact::Listens);
        self.changes_functions |= changes_functions(head, self.server.as_ref().map(|server| &server.0));
        // The proxy answers a WAIT itself.
        if may_block && !matches!(head.command, Name::Wait | Name::Waitaof) {
            self.counts.last_blocking_command = self.counts.commands;
        }
        // A caching client's reads keep their order with its invalidations.
        self.allows_clean_reads &= !passed.caches;
        self.expect_read(head);
        self.track_counting(head, phase);
        let unanswered = self.unanswered.as_ref();
        if let Some(guard) = unanswered.and_then(|it| it.on_command(head, || self.scanner.whole_head())) {
            self.expect(Expect::DelaysMove(guard));
        }
        self.track_mending(head);
        self.track_sharing(head, mends);
    }

    /// Whether the server may queue the next command.
    fn may_be_in_transaction(&self) -> bool {
        self.sharing.state.phase() != Phase::Closed
    }

    fn handle_protocol_error(&mut self, error: RequestError, output: &mut BytesMut) -> ProtocolError {
        if self.midway {
            return ProtocolError::Midway(format!("-ERR {error}"));
        }
        append_error_trigger(error, output);
        self.expect_kind(self.counts.commands + 1, RequestKind::NoData);
        ProtocolError::LeftToServer
    }
}

#[cfg(test)]
mod tests;

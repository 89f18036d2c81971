//! Carries the replies of a dedicated connection from the server to the client's [`Outbox`].
//!
//! This module finds where replies end, hides the proxy's own commands, and classifies each reply for the outbox. A *marker* is an unknown
//! command that the proxy sent in place of a refused command. This module replaces the server's error for a marker with the refusal's text.
//! It does not decide when a reply is released to the client. It must not do I/O or read a clock.

use super::pairing::Proof;
use super::requests::Requests;
use crate::serve::forward::bad_replies::BadReplies;
use crate::serve::inspect::RefusalCode;
use crate::serve::inspect::pause::PauseRequest;
use crate::serve::refused_logins::is_wrong_password;
use crate::serve::rewrite::edit::Redactor;
use crate::serve::rewrite::monitor::Monitor;
use crate::serve::rewrite::prefixes::PrefixEditor;
use crate::session::hold::{EarlyRelease, Invalidates, Outbox, ReplyKind, Round, Waiter};
use bytes::{BufMut, Bytes, BytesMut};
use redoubt_resp::reply::{FrameEnd, ReplyRewriter};
use redoubt_types::BootTime;
use redoubt_types::limits::{CLIENT_HELD_BYTES_MAX, CLIENT_HELD_PIECES_MAX, SHARED_CLIENT_REPLY_BYTES_MAX};

/// An incomplete reply up to this size stays unclassified until the rest arrives, so that the proxy can see whether the reply reveals data.
/// Every refusal is shorter than this size.
const PARTIAL_BYTES_MAX: usize = 1024;

/// The state of one client's reply path.
pub(crate) struct Replies {
    rewriter: ReplyRewriter,
    /// The number of markers whose errors have not come back from the server. Under CLIENT REPLY OFF, the errors never come back. The only
    /// consequence is that all later replies on the connection take the slower path, which searches them for markers.
    markers: usize,
    outbox: Outbox,
    waiter: Waiter,
    /// The number of whole replies received, without pushes.
    reply_count: u64,
    /// The client's pause requests that the server has allowed.
    pause_requests: Vec<PauseRequest>,
    /// Set once the client has sent MONITOR.
    monitor: Option<Monitor>,
    /// Set once the client has sent a command whose reply is edited.
    editors: Option<Box<(PrefixEditor, Redactor)>>,
    /// The size so far of the incoming reply.
    partial_len: usize,
    /// The number of replies up to and including the last large one.
    last_large_reply: u64,
    /// The ends of the replies in the last read.
    frames: Vec<FrameEnd>,
    /// Whether the start of the incoming reply is already held in the outbox.
    is_partly_held: bool,
    /// Whether the held start of the incoming reply shows that the reply is an invalidation.
    partial_invalidates: Option<Invalidates>,
    /// The number and the start of a reply that a drain has asked for, and that the client must not get.
    last_reply: Option<(u64, &'static [u8])>,
    /// Whether that reply has arrived.
    has_last_reply: bool,
    /// Whether messages are arrays, as they are over RESP2.
    are_messages_arrays: bool,
    /// Whether the server has refused a login since the last `take_refused_login`.
    has_refused_login: bool,
}

impl Replies {
    /// Creates the reply path of a new connection.
    pub(crate) fn new(waiter: Waiter, marker_prefix: &str) -> Self {
        Replies {
            rewriter: ReplyRewriter::new(marker_prefix),
            markers: 0,
            outbox: Outbox::default(),
            waiter,
            reply_count: 0,
            pause_requests: Vec::new(),
            monitor: None,
            editors: None,
            partial_len: 0,
            last_large_reply: 0,
            frames: Vec::new(),
            is_partly_held: false,
            partial_invalidates: None,
            last_reply: None,
            has_last_reply: false,
            are_messages_arrays: false,
            has_refused_login: false,
        }
    }

    /// Puts `unsent` in front of all replies. These bytes were released while the client used a shared connection, but were not yet written
    /// to the client.
    #[must_use]
    pub(crate) fn with_unsent(mut self, unsent: BytesMut) -> Self {
        self.outbox = Outbox::with_released(unsent);
        self
    }

    /// Returns the number of whole replies received, without pushes.
    pub(crate) fn reply_count(&self) -> u64 {
        self.reply_count
    }

    /// Returns how many replies have arrived since the last reply that was too large for a shared connection.
    pub(crate) fn small_reply_streak(&self) -> u64 {
        self.reply_count - self.last_large_reply
    }

    /// Returns the waiter, which wakes this connection when held replies may be released.
    pub(crate) fn waiter(&self) -> &Waiter {
        &self.waiter
    }

    /// Records that `n` markers were sent, whose errors must be replaced.
    pub(crate) fn expect_markers(&mut self, n: usize) {
        self.markers += n;
    }

    /// Takes the client's pause requests that the server has allowed since the last call.
    pub(crate) fn take_asked(&mut self) -> Vec<PauseRequest> {
        std::mem::take(&mut self.pause_requests)
    }

    pub(super) fn take_refused_login(&mut self) -> bool {
        std::mem::take(&mut self.has_refused_login)
    }

    /// Records that MONITOR was sent, and hides the proxy's own commands from now on. `authenticates` says whether the proxy sends AUTH
    /// too.
    pub(crate) fn expect_monitor(&mut self, authenticates: bool) {
        let at_boundary = self.partial_len == 0;
        self.monitor
            .get_or_insert_with(|| Monitor::new(at_boundary, authenticates));
    }

    /// Records that a reply must be redacted, although its number is unknown.
    pub(crate) fn expect_any_redacted(&mut self) {
        self.editors.get_or_insert_default().1.expect_any();
    }

    /// Whether the outbox has space for more replies, so that the proxy may read from the server connection.
    pub(crate) fn has_space(&self) -> bool {
        self.outbox.len() < CLIENT_HELD_BYTES_MAX && self.outbox.pieces() < CLIENT_HELD_PIECES_MAX
    }

    /// Returns the buffer for the next read, with space for `at_least` bytes.
    pub(crate) fn tail(&mut self, at_least: usize) -> &mut impl BufMut {
        self.outbox.tail(at_least)
    }

    /// Holds the `n` bytes that were just appended to the buffer from `tail`. They were received at or before `now`. `observer` gets each
    /// reply's number, whether the reply is an error, and whether it is proven.
    ///
    /// # Errors
    /// When the bytes are not the replies to the commands. The caller MUST then release nothing more.
    pub(super) fn received(
        &mut self,
        n: usize,
        now: BootTime,
        requests: &mut Requests,
        mut observer: Option<impl FnMut(u64, bool, bool)>,
    ) -> Result<(), BadReplies> {
        let (start, mut frames) = (self.outbox.incoming().len() - n, std::mem::take(&mut self.frames));
        frames.clear();
        let (replies_before, at_boundary) = (self.reply_count, self.partial_len == 0);
        let mut count = |frame: FrameEnd| frames.push(frame);
        if self.markers == 0 && !self.rewriter.is_holding() {
            self.rewriter.pass(&self.outbox.incoming()[start..], &mut count)?;
        } else {
            let (markers, pauses) = (&mut self.markers, &mut self.pause_requests);
            let replacement = |code: &[u8]| {
                let code = std::str::from_utf8(code).ok()?;
                let line = if let Some(request) = PauseRequest::of_code(code) {
                    pauses.push(request);
                    Bytes::from_static(b"+OK")
                } else {
                    format!("-{}", RefusalCode::new(code.parse().ok()?)?.text()).into()
                };
                *markers = markers.saturating_sub(1);
                Some(line)
            };
            self.outbox.rewrite(start, |raw, out| {
                self.rewriter.rewrite(raw, out, replacement, count)
            })?;
        }
        let counted = requests.pairing.counted();
        self.count_replies(start, &mut frames, requests)?;
        if requests.has_surplus(self.reply_count) {
            return Err(BadReplies::Miscounted);
        }
        if requests.pairing.counted() > counted {
            self.outbox
                .settle_guesses(requests.pairing.proof(counted + 1) == Proof::Given);
        }
        if frames.iter().any(|frame| !frame.is_push() && frame.kind != b'-') {
            requests.on_uncounted_replies(self.reply_count);
        }
        let is_cut = self.last_reply.is_some_and(|(number, reply)| {
            number == self.reply_count && self.cut_last_reply(reply, start, &mut frames)
        });
        if !is_cut || !frames.is_empty() {
            self.edit_replies(start, &mut frames, (replies_before, at_boundary), requests);
            let mut on_reply = |requests: &mut Requests, number, start: &[u8]| {
                requests.on_reply(number, start);
                if let Some(observer) = &mut observer {
                    let is_error = matches!(start.first(), Some(b'-' | b'!'));
                    observer(number, is_error, requests.pairing.proof(number) == Proof::Given);
                }
            };
            if self.monitor.is_some() {
                self.end_begun(now);
                for (number, reply) in (replies_before + 1..).zip(frames.iter().filter(|it| !it.is_push())) {
                    on_reply(requests, number, &[reply.kind]);
                }
            } else if self.outbox.incoming().len() > start {
                self.hold_replies((start, &frames), replies_before, requests, on_reply, now);
            }
        }
        self.frames = frames;
        Ok(())
    }

    /// Edits the incoming bytes from `start` on, and updates the ends of their `frames`. `answered` is the number of earlier replies, and
    /// `at_boundary` says whether the bytes begin a frame.
    fn edit_replies(
        &mut self,
        start: usize,
        frames: &mut [FrameEnd],
        (answered, at_boundary): (u64, bool),
        requests: &Requests,
    ) {
        let has_edit = requests.expects_edit(answered);
        if has_edit {
            let (editor, _) = &mut **self.editors.get_or_insert_default();
            let begin = |number, kind| requests.edit_of(number)?.begin(kind);
            self.outbox.rewrite(start, |all, out| {
                editor.edit(all, frames, (answered, begin), at_boundary, out)
            });
        }
        if let Some(monitor) = &mut self.monitor {
            self.outbox
                .rewrite(start, |all, out| monitor.filter(all, frames, out));
        } else if let Some((_, redactor)) = self.editors.as_deref_mut()
            && (has_edit || redactor.examines())
        {
            let edits = (answered, |number| requests.edit_of(number));
            self.outbox.rewrite(start, |all, out| {
                redactor.show(all, frames, edits, &requests.peers, out)
            });
        }
    }

    /// Counts the replies among `frames`, whose ends are relative to `start`. Removes the receipts from the frames and their bytes.
    fn count_replies(
        &mut self,
        start: usize,
        frames: &mut Vec<FrameEnd>,
        requests: &mut Requests,
    ) -> Result<(), BadReplies> {
        let bytes = &mut self.outbox.incoming_mut()[start..];
        let (mut read, mut kept_bytes, mut kept_frames) = (0, 0, 0);
        // The last piece is the start of an incomplete frame.
        for at in 0..=frames.len() {
            let frame = frames.get(at).copied();
            let piece = read..frame.map_or(bytes.len(), |frame| frame.end);
            read = piece.end;
            if piece.is_empty()
                || requests
                    .pairing
                    .take(&bytes[piece.clone()], frame.is_some(), self.reply_count)?
            {
                continue;
            }
            let kind = requests.on_frame_piece(
                self.reply_count + 1,
                &bytes[piece.clone()],
                frame.map(|it| it.kind),
            );
            if piece.start > kept_bytes {
                bytes.copy_within(piece.clone(), kept_bytes);
            }
            kept_bytes += piece.len();
            self.partial_len += piece.len();
            let Some(kind) = kind else { break };
            self.are_messages_arrays = requests.are_messages_arrays().unwrap_or(self.are_messages_arrays);
            frames[kept_frames] = FrameEnd {
                end: kept_bytes,
                kind,
            };
            self.reply_count += u64::from(!frames[kept_frames].is_push());
            kept_frames += 1;
            requests.pairing.check(self.reply_count)?;
            if std::mem::take(&mut self.partial_len) > SHARED_CLIENT_REPLY_BYTES_MAX {
                self.last_large_reply = self.reply_count;
            }
        }
        frames.truncate(kept_frames);
        self.outbox.truncate_incoming(start + kept_bytes);
        Ok(())
    }

    /// Removes the last reply and the bytes after it, if that reply begins with `expected`. Returns whether it does.
    fn cut_last_reply(&mut self, expected: &[u8], start: usize, frames: &mut Vec<FrameEnd>) -> bool {
        let Some(last) = frames.iter().rposition(|frame| !frame.is_push()) else {
            return false;
        };
        let begin = frames[..last].last().map_or(0, |frame| start + frame.end);
        let is_whole = last > 0 || !self.is_partly_held;
        self.has_last_reply = is_whole && self.outbox.incoming()[begin..].starts_with(expected);
        if self.has_last_reply {
            self.outbox.rewrite(begin, |_, _| ());
            frames.truncate(last);
        }
        self.has_last_reply
    }

    /// Keeps the reply to command `number` from the client, if it begins with `start`. No command may follow that one.
    pub(super) fn drop_last_reply(&mut self, number: u64, start: &'static [u8]) {
        self.last_reply = Some((number, start));
    }

    /// Whether that reply has arrived. The connection must then get no further bytes.
    pub(super) fn has_last_reply(&self) -> bool {
        self.has_last_reply
    }

    /// Whether some bytes are not released.
    pub(super) fn has_held(&self) -> bool {
        self.outbox.has_held()
    }

    /// Takes the bytes that were not written. All must be released.
    pub(super) fn take_released(&mut self) -> BytesMut {
        self.outbox.take_released()
    }

    /// Holds the incoming replies. `start` is the position at which the new bytes begin. `frames` gives the end of each reply, relative to
    /// `start`. `number` is that of the last earlier reply. `on_reply` gets the number and the start of each reply.
    fn hold_replies(
        &mut self,
        (start, frames): (usize, &[FrameEnd]),
        mut number: u64,
        requests: &mut Requests,
        mut on_reply: impl FnMut(&mut Requests, u64, &[u8]),
        now: BootTime,
    ) {
        // One ticket (a place in the release order) covers all these replies, since they were received together.
        let mut ticket = self.waiter.join(requests.expects_read(number));
        let has_caches = self.waiter.has_caches();
        let mut held = 0;
        for frame in frames {
            let len = start + frame.end - held;
            let (bytes, first_byte) = (&self.outbox.incoming()[..len], [frame.kind]);
            let is_whole = !std::mem::take(&mut self.is_partly_held);
            let reply_start = if is_whole { bytes } else { &first_byte };
            let is_push = frame.is_push() && !self.are_messages_arrays;
            self.has_refused_login |= is_whole && is_wrong_password(bytes);
            number += u64::from(!frame.is_push());
            let mut kind = match frame.is_push() {
                true if is_push => ReplyKind::default(),
                true => ReplyKind::ANYTHING,
                false => requests.kind_of_reply(number, reply_start),
            };
            kind.invalidates = self
                .partial_invalidates
                .take()
                .or_else(|| invalidation(bytes, is_push));
            kind.answered.changes &= has_caches && kind.invalidates.is_none();
            kind.answered.reveals_nothing &= is_whole;
            if let Some(running) = running_function(bytes) {
                // A reply that shows no running function reveals that a function has ended. The writes of that function may still be
                // uncommitted.
                kind.answered.reveals_nothing &=
                    matches!(running, b'*' | b'%') && self.waiter.functions_are_committed();
            }
            if !is_push {
                kind = with_proof(kind, requests.pairing.proof(number));
            }
            requests.pairing.has_met_busy |= kind.is_guess && bytes.starts_with(b"-BUSY ");
            if !frame.is_push() {
                let rewrites = requests.added_rewrites();
                on_reply(requests, number, reply_start);
                // The barrier of the first ticket may be on its way already, without these rewrites before it.
                if requests.added_rewrites() != rewrites {
                    ticket = self.waiter.join(requests.expects_read(number));
                }
            }
            self.outbox.hold(len, ticket, kind, now);
            held += len;
        }
        let rest = self.outbox.incoming();
        if (self.is_partly_held && !rest.is_empty()) || rest.len() > PARTIAL_BYTES_MAX {
            if !std::mem::replace(&mut self.is_partly_held, true) {
                self.partial_invalidates = invalidation(rest, rest.starts_with(b">"));
            }
            // So large a reply is neither a refusal nor `+QUEUED`.
            let mut kind = requests.kind_of_reply(number + 1, b"*");
            kind.invalidates = self.partial_invalidates;
            kind.answered.changes &= kind.invalidates.is_none();
            kind.answered.reveals_nothing = false;
            self.outbox.hold(
                rest.len(),
                ticket,
                with_proof(kind, requests.pairing.proof(number + 1)),
                now,
            );
        }
    }

    /// Holds the incoming bytes as they are, without waiting for the end of their reply.
    pub(crate) fn end_begun(&mut self, now: BootTime) {
        let len = self.outbox.incoming().len();
        if len > 0 {
            self.outbox
                .hold(len, self.waiter.ticket(), ReplyKind::default(), now);
        }
    }

    /// Whether this client's invalidations count as delivered for `round`. An invalidation tells a client that a key in its cache has
    /// changed. Each barrier begins a new round of invalidations.
    ///
    /// The invalidations count as delivered in two cases:
    ///
    /// - They wait only for the client to read them.
    /// - They are queued behind held replies, and those replies wait only for all caching clients to confirm `round`. This client must
    ///   confirm `round` without sending the invalidations first, or the replies and the invalidations would wait for each other.
    ///
    /// The proxy may not yet have read an invalidation that follows a very large reply. Such an invalidation is ignored, because a server
    /// without a proxy would deliver it just as late.
    pub(crate) fn has_delivered_invalidations(&self, round: Round) -> bool {
        !self.has_invalidations() || self.waiter.has_delivered_invalidations(&self.outbox, round)
    }

    /// Whether an invalidation is held.
    pub(crate) fn has_invalidations(&self) -> bool {
        self.outbox.has_invalidations()
    }

    /// Whether no byte of the next reply has arrived.
    pub(crate) fn is_between_replies(&self) -> bool {
        !self.is_partly_held && self.outbox.incoming().is_empty() && self.rewriter.at_boundary()
    }

    /// Appends a line of the proxy's own, given without its CR LF. It waits like any reply.
    pub(crate) fn append_line(&mut self, line: &str, now: BootTime) {
        self.outbox.receive(format!("{line}\r\n").as_bytes(), now);
        self.end_begun(now);
    }

    /// Adds `error` as the reply to a command that was not sent to the server. All earlier commands MUST already have their replies.
    pub(crate) fn refuse(&mut self, error: &str) {
        self.outbox.refuse(format!("-{error}\r\n").as_bytes());
    }

    /// Works like [`Replies::release`], without clean reads.
    #[cfg(test)]
    pub(crate) fn released(&mut self) -> &[u8] {
        self.outbox.release(&self.waiter.progress(), &self.waiter)
    }

    /// Returns the bytes that may be written to the client now. They include the reads that `index` finds clean.
    pub(super) fn release(&mut self, index: &impl EarlyRelease) -> &[u8] {
        self.outbox.release(&self.waiter.progress(), index)
    }

    /// Records that the client has taken the first `n` released bytes.
    pub(crate) fn written(&mut self, n: usize) {
        self.outbox.written(n);
    }

    /// Returns when the oldest held bytes were received.
    pub(crate) fn held_since(&self) -> Option<BootTime> {
        self.outbox.held_since()
    }

    /// Returns the replies that were received and not written.
    pub(crate) fn outbox(&self) -> &Outbox {
        &self.outbox
    }

    /// Frees an empty buffer that is larger than `bytes_max`.
    pub(crate) fn shrink(&mut self, bytes_max: usize) {
        self.outbox.shrink(bytes_max);
    }

    /// Whether everything received has been written.
    pub(crate) fn is_empty(&self) -> bool {
        self.outbox.is_empty()
    }
}

/// Returns the kind that a reply has with this `proof` of its command. An invalidation is known by its text alone.
fn with_proof(kind: ReplyKind, proof: Proof) -> ReplyKind {
    match proof {
        _ if kind.invalidates.is_some() => kind,
        Proof::Given => kind,
        Proof::Awaited => ReplyKind {
            is_guess: true,
            ..kind
        },
        Proof::Lost => ReplyKind::ANYTHING,
    }
}

/// Recognizes the reply to `FUNCTION STATS`, which names the running function and counts the libraries. Returns the type byte of that
/// function's entry.
fn running_function(reply: &[u8]) -> Option<u8> {
    let entry = reply.get(4..)?.strip_prefix(b"$14\r\nrunning_script\r\n")?;
    entry.first().copied()
}

/// Whether a frame that begins with these bytes is an invalidation.
fn invalidation(frame: &[u8], is_push: bool) -> Option<Invalidates> {
    const PUSH: &[u8] = b">2\r\n$10\r\ninvalidate\r\n";
    const MESSAGE: &[u8] = b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
    match () {
        () if is_push && frame.starts_with(PUSH) => Some(Invalidates::Surely),
        () if frame.starts_with(MESSAGE) => Some(Invalidates::Maybe),
        () => None,
    }
}

#[cfg(test)]
mod tests;

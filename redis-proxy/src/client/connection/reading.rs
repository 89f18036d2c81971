//! Reads a dedicated connection's client, and decides which of its bytes the server gets.
//!
//! No request is forwarded while backpressure holds the client back, or while a CLIENT PAUSE covers the request. A waiting client is still
//! read, so that the proxy notices when it leaves.

use super::{ClientRead, Connection, Ended, Step, UpstreamWrite, poll_read};
use crate::client::requests::{Doubt, Offence};
use crate::hold::{Busy, ServerIs};
use crate::pause::Kind;
use redoubt_types::limits::{
    CLIENT_OUTBOUND_BYTES_MAX, CLIENT_READ_BYTES_MAX, CLIENT_READ_BYTES_MIN, DRAIN_WAITING_MAX,
    PAUSE_ANSWER_MAX,
};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

impl Connection {
    /// Takes no more of the client's requests.
    pub(super) fn stop_requests(&mut self, write: UpstreamWrite) {
        self.client_read_side = ClientRead::Ended;
        self.input.clear();
        if write == UpstreamWrite::Closed {
            self.outbound.clear();
        }
        if self.upstream_write_side != UpstreamWrite::Closed {
            self.upstream_write_side = write;
        }
    }

    /// Reads the client and queues its requests for the server.
    pub(super) fn read_client(&mut self, cx: &mut Context<'_>) -> Step {
        let full = self.outbound.len() >= CLIENT_OUTBOUND_BYTES_MAX;
        if self.client_read_side == ClientRead::Ended || full || self.pause_spreads.is_some() {
            return Step::Idle;
        }
        if let Some(pause) = &mut self.pause {
            if pause.as_mut().poll(cx).is_pending() {
                // The requests after a CLIENT PAUSE must still be forwarded.
                let rest = !self.requests.is_paused() && !self.input.is_empty();
                return if rest { Step::Idle } else { self.end_drain(cx) };
            }
            self.pause = None;
        }
        // A request that CLIENT PAUSE holds has no deadline.
        let paused = self.paused.poll(cx);
        if paused == Some(Kind::All) {
            self.waits_since = None;
            let rest = !self.input.is_empty() || self.requests.has_pending();
            return if rest || self.drain.is_none() {
                self.read_ahead(cx)
            } else {
                self.end_drain(cx)
            };
        }
        if self.turn.poll(cx).is_pending() {
            let step = self.read_ahead(cx);
            if !self.input.is_empty() || self.requests.has_pending() {
                self.waits_since.get_or_insert_with(|| self.env.now());
            }
            return step;
        }
        let waited_since = self.waits_since.take();
        self.requests.hold_writes(self.paused.held_writes(paused));
        let has_asked = std::mem::take(&mut self.has_asked);
        let server_is = self.session.hold.server_is(self.env.now());
        self.requests.server_is(match server_is {
            // This client has waited for a barrier. That barrier's reply counts, however old it is by now.
            ServerIs::Unasked if has_asked => ServerIs::Free,
            known => known,
        });
        if self.pass_requests() {
            return Step::Progress;
        }
        if let Some(doubt) = self.requests.doubt() {
            let busy = self.session.hold.busy().borrow().clone();
            match busy.filter(|busy| busy.asked_at >= self.heard_at) {
                Some(busy) if doubt == Doubt::Refusable => return self.refuse_next(&busy, cx),
                _ => {}
            }
            let session = Arc::clone(&self.session);
            let asking = self
                .asking
                .get_or_insert_with(|| Box::pin(async move { session.next_fence().await }));
            if asking.as_mut().poll(cx).is_ready() {
                (self.asking, self.has_asked) = (None, doubt == Doubt::Unasked);
                return Step::Progress;
            }
            self.waits_since = waited_since.or_else(|| Some(self.env.now()));
            return self.read_ahead(cx);
        }
        if self.requests.is_stalled() {
            return self.read_ahead(cx);
        }
        if self.drain.is_some() {
            return self.end_drain(cx);
        }
        self.input.reserve(self.client_read.0);
        match self.hear(cx) {
            Poll::Ready(Ok(n)) if n > 0 => {
                self.client_read.learn(n);
                self.pass_requests();
                Step::Progress
            }
            Poll::Ready(Ok(_)) => {
                self.stop_requests(UpstreamWrite::Closing);
                Step::Progress
            }
            Poll::Ready(Err(_)) => Step::Close(Ended::Dropped("the client is gone")),
            Poll::Pending => Step::Idle,
        }
    }

    /// Reads as many of the client's bytes as fit into `input`.
    fn hear(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let heard = poll_read(&mut self.client, &mut self.input, cx);
        if matches!(heard, Poll::Ready(Ok(1..))) {
            self.heard_at = self.env.now();
        }
        heard
    }

    /// Refuses the next command with the busy server's error, once the client has the replies to all earlier commands.
    fn refuse_next(&mut self, busy: &Busy, cx: &mut Context<'_>) -> Step {
        let answers = self.replies.answers();
        let all_answered = self.replies.is_empty()
            && self.replies.is_between_answers()
            && self.requests.owes(answers) == Some(answers);
        if !all_answered {
            return self.read_ahead(cx);
        }
        self.replies.refuse(&busy.says);
        self.requests.refuse_next();
        Step::Progress
    }

    /// Begins to drain: reads what the client has sent so far. Later requests are neither read nor executed, so that the replies come to an
    /// end.
    pub(super) fn begin_drain(&mut self, cx: &mut Context<'_>) {
        self.drain = Some(self.env.timer(DRAIN_WAITING_MAX));
        while self.client_read_side == ClientRead::Requests && self.input.len() < CLIENT_READ_BYTES_MAX {
            self.input.reserve(CLIENT_READ_BYTES_MIN);
            match self.hear(cx) {
                Poll::Ready(Ok(n)) if n > 0 => {}
                // The next write detects a client that has closed or is gone.
                Poll::Ready(_) | Poll::Pending => break,
            }
        }
    }

    /// While draining, closes the write side to the server once the client has its replies. Call it after all allowed requests were
    /// forwarded. A blocked command may never get a reply, so it ends with its connection, as when a client leaves. All replies that the
    /// server sends until then are delivered.
    pub(super) fn end_drain(&mut self, cx: &mut Context<'_>) -> Step {
        let Some(waited) = &mut self.drain else {
            return Step::Idle;
        };
        let done = match self.requests.owes(self.replies.answers()) {
            _ if !self.outbound.is_empty() => false,
            Some(owed) => self.replies.is_empty() && self.replies.answers() >= owed,
            None => waited.as_mut().poll(cx).is_ready(),
        };
        if !done {
            return Step::Idle;
        }
        self.stop_requests(UpstreamWrite::Closing);
        Step::Progress
    }

    /// Reads a few of the client's bytes without forwarding them. The release deadline applies to a request that waits, as it does to a
    /// held reply. Closing then is safe: the request has not been executed, and its client may have left long ago.
    pub(super) fn read_ahead(&mut self, cx: &mut Context<'_>) -> Step {
        if self.input.len() < CLIENT_READ_BYTES_MIN && self.drain.is_none() {
            self.input.reserve(CLIENT_READ_BYTES_MIN);
            match self.hear(cx) {
                Poll::Ready(Ok(n)) if n > 0 => return Step::Progress,
                // Ignore a close for now. A later read sees it again, after the earlier bytes were forwarded.
                Poll::Ready(Ok(_)) | Poll::Pending => {}
                Poll::Ready(Err(_)) => return Step::Close(Ended::Dropped("the client is gone")),
            }
        }
        Step::Idle
    }

    /// Moves the requests that can be decided from `input` to `outbound`. Returns whether it made progress.
    pub(super) fn pass_requests(&mut self) -> bool {
        if self.client_read_side == ClientRead::EndOnly {
            self.input.clear();
        }
        let pending = self.requests.is_paused() || self.requests.has_pending();
        if self.pause.is_some() || (self.input.is_empty() && !pending) {
            return false;
        }
        if !self.requests.knows_server() {
            self.requests.know_server(self.session.server_commands().cloned());
        }
        let before = (self.input.len(), self.outbound.len());
        let passed = self
            .requests
            .pass(&mut self.input, &mut self.outbound, CLIENT_OUTBOUND_BYTES_MAX);
        self.session.pressure.passed(self.outbound.len() - before.1);
        self.replies.expect_markers(passed.markers);
        self.replies.expect(self.requests.take_asked());
        if passed.caches && self.cache.is_none() {
            self.cache = Some(self.session.hold.cache());
        }
        if self.requests.take_function_change() && !std::mem::replace(&mut self.changes_functions, true) {
            self.session.hold.begin_function_change();
        }
        if passed.monitor {
            let own_logins = self.session.upstream.login().is_some();
            self.replies.expect_monitor(own_logins);
        }
        self.replies
            .expect_redacted(passed.redacted, passed.redacts_any, &self.session.peers);
        if passed.asked {
            self.pause = Some(self.env.timer(PAUSE_ANSWER_MAX));
            return true;
        }
        if let Some(asked) = passed.pause {
            self.pause = Some(self.env.timer(asked.min(self.release_deadline)));
            return true;
        }
        match passed.error {
            None => {}
            Some(Offence::LeftToServer) => self.client_read_side = ClientRead::EndOnly,
            Some(Offence::Midway(line)) => {
                self.stop_requests(UpstreamWrite::Closing);
                self.last_line = Some(line);
            }
        }
        before != (self.input.len(), self.outbound.len())
    }
}

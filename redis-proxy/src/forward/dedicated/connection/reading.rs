//! Reads from the client of a dedicated connection, and decides which of the client's bytes go to the server.
//!
//! No request is forwarded while backpressure holds the client back, or while a CLIENT PAUSE applies to the request. The proxy keeps
//! reading from a waiting client, so that it notices when the client disconnects.

use super::parts::Caching;
use super::{ClientRead, Connection, ConnectionEnd, Step, UpstreamWrite, poll_read};
use crate::forward::dedicated::requests::{NotForwarded, ProtocolError};
use crate::hold::{Busy, BusyState};
use crate::inspect::pause::PauseKind;
use crate::settings::record::ChangeWatch;
use redoubt_types::limits::{
    CLIENT_OUTBOUND_BYTES_MAX, CLIENT_READ_BYTES_MAX, CLIENT_READ_BYTES_MIN, DRAIN_WAITING_MAX,
    PAUSE_REPLY_WAIT_MAX,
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
        if self.settings.as_ref().is_some_and(|watch| watch.is_overloaded()) {
            return Step::Close(ConnectionEnd::Dropped(
                "the client has sent too many changes of users or parameters that still await replies",
            ));
        }
        let full = self.outbound.len() >= CLIENT_OUTBOUND_BYTES_MAX;
        if self.client_read_side == ClientRead::Ended || full || self.pauses.propagation.is_some() {
            return Step::Idle;
        }
        if let Some(pause) = &mut self.pauses.delay {
            if pause.as_mut().poll(cx).is_pending() {
                // If this client sent a CLIENT PAUSE, its later requests wait in `input` and must be forwarded after this delay. So a drain
                // (see `begin_drain`) must not end while `input` holds such requests.
                let has_more_input = !self.requests.is_paused() && !self.input.is_empty();
                return if has_more_input {
                    Step::Idle
                } else {
                    self.end_drain(cx)
                };
            }
            self.pauses.delay = None;
        }
        // A request that CLIENT PAUSE holds has no deadline.
        let paused = self.pauses.watcher.poll(cx);
        if paused == Some(PauseKind::All) {
            self.waiting_since = None;
            let has_more_input = !self.input.is_empty() || self.requests.has_pending();
            return if has_more_input || self.drain.is_none() {
                self.read_ahead(cx)
            } else {
                self.end_drain(cx)
            };
        }
        if self.send_permit.poll(cx).is_pending() {
            let step = self.read_ahead(cx);
            if !self.input.is_empty() || self.requests.has_pending() {
                self.waiting_since.get_or_insert_with(|| self.env.now());
            }
            return step;
        }
        if self.requests.awaits_commit() {
            if self.barrier_wait.poll(&self.session, cx).is_pending() {
                return self.read_ahead(cx);
            }
            self.requests.on_settings_committed();
        }
        let waited_since = self.waiting_since.take();
        self.requests.hold_writes(self.pauses.watcher.held_writes(paused));
        let (asked_since, now) = (self.barrier_wait.since.take(), self.env.now());
        let tracker = self.session.hold.busy_tracker();
        self.requests.server_is(match (tracker.state(now), asked_since) {
            (known @ BusyState::Busy, _) | (known, None) => known,
            // This client waits for a barrier (the proxy's `INFO replication`) to learn whether the server is busy. A barrier from that
            // wait counts, even if its reply is old by now. A late reply to an earlier barrier does not.
            (_, Some(since)) if tracker.was_free_since(since) => BusyState::Free,
            (_, Some(_)) => BusyState::Unasked,
        });
        if self.forward_requests() {
            return Step::Progress;
        }
        if let Some(reason) = self.requests.not_forwarded() {
            let busy = self.session.hold.busy_tracker().subscribe().borrow().clone();
            match busy.filter(|busy| busy.asked_at >= self.last_read_at) {
                Some(busy) if reason == NotForwarded::Refusable => return self.refuse_next(&busy, cx),
                _ => {}
            }
            self.barrier_wait.since = asked_since.or(Some(now));
            if self.barrier_wait.poll(&self.session, cx).is_ready() {
                return Step::Progress;
            }
            self.waiting_since = waited_since.or_else(|| Some(self.env.now()));
            return self.read_ahead(cx);
        }
        if self.requests.is_stalled() {
            return self.read_ahead(cx);
        }
        if self.drain.is_some() {
            return self.end_drain(cx);
        }
        self.input.reserve(self.client_read.0);
        match self.read_input(cx) {
            Poll::Ready(Ok(n)) if n > 0 => {
                self.client_read.adapt(n);
                self.forward_requests();
                Step::Progress
            }
            Poll::Ready(Ok(_)) => {
                self.stop_requests(UpstreamWrite::Closing);
                Step::Progress
            }
            Poll::Ready(Err(_)) => Step::Close(ConnectionEnd::Dropped("the client is gone")),
            Poll::Pending => Step::Idle,
        }
    }

    /// Reads as many of the client's bytes as fit into `input`.
    fn read_input(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let read = poll_read(&mut self.client, &mut self.input, cx);
        if matches!(read, Poll::Ready(Ok(1..))) {
            self.last_read_at = self.env.now();
        }
        read
    }

    /// Refuses the next command with the busy server's error, once the client has the replies to all earlier commands.
    fn refuse_next(&mut self, busy: &Busy, cx: &mut Context<'_>) -> Step {
        let reply_count = self.replies.reply_count();
        let all_answered = self.replies.is_empty()
            && self.replies.is_between_replies()
            && self.requests.replies_owed(reply_count) == Some(reply_count);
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
            match self.read_input(cx) {
                Poll::Ready(Ok(n)) if n > 0 => {}
                // If the client has closed the connection or is gone, the next write detects that.
                Poll::Ready(_) | Poll::Pending => break,
            }
        }
    }

    /// While draining, closes the write side to the server once the client has its replies. Call this function after all allowed requests
    /// were forwarded. A blocked command may never get a reply. Closing the write side ends such a command, just as when a client
    /// disconnects. All replies that the server sends until then are delivered.
    pub(super) fn end_drain(&mut self, cx: &mut Context<'_>) -> Step {
        let Some(drain_timer) = &mut self.drain else {
            return Step::Idle;
        };
        let done = match self.requests.replies_owed(self.replies.reply_count()) {
            _ if !self.outbound.is_empty() => false,
            Some(owed) => self.replies.is_empty() && self.replies.reply_count() >= owed,
            None => drain_timer.as_mut().poll(cx).is_ready(),
        };
        if !done {
            return Step::Idle;
        }
        self.stop_requests(UpstreamWrite::Closing);
        Step::Progress
    }

    /// Reads a few of the client's bytes without forwarding them. If a request waits longer than the release deadline, the connection is
    /// closed, as it is for a held reply (see `poll_deadline`). Closing is safe, because the request has not been executed. Closing may not
    /// even affect anyone, because the client may have disconnected long before the deadline.
    pub(super) fn read_ahead(&mut self, cx: &mut Context<'_>) -> Step {
        if self.input.len() < CLIENT_READ_BYTES_MIN && self.drain.is_none() {
            self.input.reserve(CLIENT_READ_BYTES_MIN);
            match self.read_input(cx) {
                Poll::Ready(Ok(n)) if n > 0 => return Step::Progress,
                // If the client has closed the connection, ignore that for now. A later read reports the close again, after the earlier
                // bytes were forwarded.
                Poll::Ready(Ok(_)) | Poll::Pending => {}
                Poll::Ready(Err(_)) => return Step::Close(ConnectionEnd::Dropped("the client is gone")),
            }
        }
        Step::Idle
    }

    /// Moves the requests that may be forwarded now from `input` to `outbound`. Returns whether it made progress.
    pub(super) fn forward_requests(&mut self) -> bool {
        if self.client_read_side == ClientRead::EndOnly {
            self.input.clear();
        }
        let pending = self.requests.is_paused() || self.requests.has_pending();
        if self.pauses.delay.is_some() || (self.input.is_empty() && !pending) {
            return false;
        }
        if !self.requests.knows_server() {
            self.requests
                .know_server(self.session.services.server_commands.get().cloned());
        }
        let before = (self.input.len(), self.outbound.len());
        let passed = self
            .requests
            .pass(&mut self.input, &mut self.outbound, CLIENT_OUTBOUND_BYTES_MAX);
        self.session.pressure.passed(self.outbound.len() - before.1);
        self.replies.expect_markers(passed.markers);
        self.replies.expect(self.requests.take_asked());
        if passed.caches && self.caching.is_none() {
            self.caching = Some(Caching::begin(&self.session));
        }
        if self.requests.take_function_change() && !std::mem::replace(&mut self.changes_functions, true) {
            self.session.hold.begin_function_change();
        }
        for command in self.requests.take_setting_changes() {
            if let Some(recorder) = self.session.services.recorder.get() {
                let new_watch = || Box::new(ChangeWatch::new(Arc::clone(recorder)));
                self.settings.get_or_insert_with(new_watch).on_forward(command);
            }
        }
        if passed.monitor {
            let own_logins = self.session.upstream.login().is_some();
            self.replies.expect_monitor(own_logins);
        }
        self.replies
            .expect_redacted(passed.redacted, passed.redacts_any, &self.requests.peers);
        if let Some((tag, replies)) = self.requests.take_scans() {
            self.replies.expect_scans(tag, replies);
        }
        if passed.asked {
            self.pauses.delay = Some(self.env.timer(PAUSE_REPLY_WAIT_MAX));
            return true;
        }
        if let Some(requested_pause) = passed.pause {
            self.pauses.delay = Some(self.env.timer(requested_pause.min(self.release_deadline)));
            return true;
        }
        if let Some(refresh) = self.requests.map_refresh() {
            self.pauses.delay = refresh;
            return true;
        }
        match passed.error {
            None => {}
            Some(ProtocolError::LeftToServer) => self.client_read_side = ClientRead::EndOnly,
            Some(ProtocolError::Midway(line)) => {
                self.stop_requests(UpstreamWrite::Closing);
                self.last_line = Some(line);
            }
        }
        before != (self.input.len(), self.outbound.len())
    }
}

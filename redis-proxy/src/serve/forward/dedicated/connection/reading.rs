//! Reads from the client of a dedicated connection, and decides which of the client's bytes go to the server.
//!
//! No request is forwarded while backpressure holds the client back, or while a CLIENT PAUSE or an outage applies to the request.
//! The proxy keeps reading from a waiting client, so that it notices when the client disconnects.

use super::parts::Caching;
use super::{ClientRead, Connection, ConnectionEnd, Step, UpstreamWrite, poll_read};
use crate::cell::settings::record::ChangeWatch;
use crate::serve::forward::dedicated::requests::{ProtocolError, WaitFor};
use crate::serve::inspect::pause::PauseKind;
use crate::session::hold::{Busy, BusyState};
use redoubt_types::limits::{
    CLIENT_OUTBOUND_BYTES_MAX, CLIENT_READ_BYTES_MAX, CLIENT_READ_BYTES_MIN, PAUSE_REPLY_WAIT_MAX,
};
use std::io;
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
        if self.has_abandoned_request(cx) {
            return Step::Close(ConnectionEnd::Dropped(
                "the client has closed its connection while its request waited for the journal",
            ));
        }
        let full = self.outbound.len() >= CLIENT_OUTBOUND_BYTES_MAX;
        if self.client_read_side == ClientRead::Ended || full || self.pauses.propagation.is_some() {
            return Step::Idle;
        }
        if let Some(pause) = &mut self.pauses.delay {
            // A drain answers a WAIT at once.
            let is_cut_short = self.requests.is_paused() && self.drain.has_begun();
            if !is_cut_short && pause.as_mut().poll(cx).is_pending() {
                return match self.drain.is_forwarded {
                    true => self.read_ahead(cx),
                    false => Step::Idle,
                };
            }
            self.pauses.delay = None;
        }
        // A request that CLIENT PAUSE holds has no deadline.
        let paused = self.pauses.watcher.poll(cx);
        if paused == Some(PauseKind::All) {
            self.waiting_since = None;
            return self.wait_for_pause(cx);
        }
        if self.send_permit.poll(cx).is_pending() {
            let step = self.read_ahead(cx);
            if !self.input.is_empty() || self.requests.has_pending() {
                self.waiting_since.get_or_insert_with(|| self.env.now());
            }
            return step;
        }
        while self.requests.awaits_commit() {
            if self.barrier_wait.poll(&self.session, cx).is_pending() {
                return self.read_ahead(cx);
            }
            self.requests.on_settings_committed();
        }
        let waited_since = self.waiting_since.take();
        match self.outage.is_on() && paused.is_none() {
            true => self
                .requests
                .hold_writes_in_outage(self.session.pause.possible_writes()),
            false => self.requests.hold_writes(self.pauses.watcher.held_writes(paused)),
        }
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
        match self.requests.wait {
            Some(wait @ (WaitFor::Refusal | WaitFor::BusyCheck)) => {
                let busy = self.session.hold.busy_tracker().subscribe().borrow().clone();
                match busy.filter(|busy| busy.asked_at >= self.last_read_at) {
                    Some(busy) if wait == WaitFor::Refusal => return self.refuse_next(&busy, cx),
                    _ => {}
                }
                self.barrier_wait.since = asked_since.or(Some(now));
                if self.barrier_wait.poll(&self.session, cx).is_ready() {
                    return Step::Progress;
                }
                self.waiting_since = waited_since.or_else(|| Some(self.env.now()));
                return self.read_ahead(cx);
            }
            Some(WaitFor::Writes) => {
                self.waiting_since = paused.is_none().then(|| waited_since.unwrap_or(now));
                return self.wait_for_pause(cx);
            }
            Some(WaitFor::BlockedCommand) => return self.read_behind_blocked(cx),
            Some(WaitFor::Reply) => return self.wait_for_reply(cx),
            Some(WaitFor::Conditions) => return self.wait_for_conditions(cx),
            _ if self.drain.has_begun() => return self.end_drain(cx),
            // `forward_requests` has begun the wait for the slot map.
            Some(WaitFor::SlotMap) | None => {}
        }
        self.input.reserve(self.client_read.0);
        match self.read_input(cx) {
            Poll::Ready(Ok(n)) if n > 0 => {
                self.client_read.adapt(n);
                self.forward_requests();
                Step::Progress
            }
            Poll::Ready(Ok(_)) if self.drain.is_forwarded => {
                self.begin_drain();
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

    /// Lets the next request wait for the end of a CLIENT PAUSE or an outage. A drain does not wait, so that request never runs.
    fn wait_for_pause(&mut self, cx: &mut Context<'_>) -> Step {
        match self.drain.has_begun() {
            true => self.end_drain(cx),
            false => self.read_ahead(cx),
        }
    }

    /// Reads as many of the client's bytes as fit into `input`.
    pub(super) fn read_input(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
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
        self.pauses.conditions = None;
        Step::Progress
    }

    /// Keeps reading while the client's next command waits behind a blocking command, because that command must not outlive its client.
    fn read_behind_blocked(&mut self, cx: &mut Context<'_>) -> Step {
        if self.drain.has_begun() {
            return self.end_drain(cx);
        }
        if self.input.len() < CLIENT_READ_BYTES_MAX
            && let Some(step) = self.read_more(cx)
        {
            return step;
        }
        // The server must now keep the waiting commands, or see the end of the input behind them.
        self.requests.pass_blocked_command();
        Step::Progress
    }

    /// Reads a few of the client's bytes without forwarding them. If a request waits longer than the release deadline, the connection is
    /// closed, as it is for a held reply (see `poll_deadline`). Closing is safe, because the request has not been executed. Closing may not
    /// even affect anyone, because the client may have disconnected long before the deadline.
    pub(super) fn read_ahead(&mut self, cx: &mut Context<'_>) -> Step {
        if self.input.len() >= CLIENT_READ_BYTES_MIN || self.drain.has_begun() {
            return Step::Idle;
        }
        // If the client has closed the connection, ignore that for now. A later read reports the close again, after the earlier bytes were
        // forwarded.
        self.read_more(cx).unwrap_or(Step::Idle)
    }

    /// Reads without forwarding. Returns `None` at the end of the client's input, unless that end begins a drain.
    fn read_more(&mut self, cx: &mut Context<'_>) -> Option<Step> {
        self.input.reserve(CLIENT_READ_BYTES_MIN);
        match self.read_input(cx) {
            Poll::Ready(Ok(1..)) => Some(Step::Progress),
            Poll::Ready(Ok(0)) if self.drain.is_forwarded => {
                self.begin_drain();
                Some(Step::Progress)
            }
            Poll::Ready(Ok(0)) => None,
            Poll::Ready(Err(_)) => Some(Step::Close(ConnectionEnd::Dropped("the client is gone"))),
            Poll::Pending => Some(Step::Idle),
        }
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
        // The waiting command was forwarded, so its wait must not serve a later command.
        if self.outbound.len() != before.1 {
            self.pauses.conditions = None;
        }
        self.session.pressure.passed(self.outbound.len() - before.1);
        self.replies.expect_markers(passed.markers);
        if passed.caches && self.caching.is_none() {
            self.caching = Some(Caching::begin(&self.session));
        }
        if self.requests.take_function_change() && !std::mem::replace(&mut self.changes_functions, true) {
            self.session.hold.begin_function_change();
        }
        for command in self.requests.take_setting_changes() {
            if let Some(recorder) = self.session.recorder() {
                let new_watch = || Box::new(ChangeWatch::new(recorder));
                self.settings.get_or_insert_with(new_watch).on_forward(command);
            }
        }
        if passed.monitor {
            let own_logins = self.session.upstream.login().is_some();
            self.replies.expect_monitor(own_logins);
        }
        if passed.redacts_any {
            self.replies.expect_any_redacted();
        }
        if passed.asked {
            self.pauses.delay = Some(self.env.timer(PAUSE_REPLY_WAIT_MAX));
            return true;
        }
        if let Some(requested_pause) = passed.pause {
            self.pauses.delay = Some(self.env.timer(requested_pause.min(self.release_deadline)));
            return true;
        }
        if self.requests.wait == Some(WaitFor::SlotMap) {
            self.pauses.delay = self.requests.peers.shard().and_then(|shard| shard.refresh());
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

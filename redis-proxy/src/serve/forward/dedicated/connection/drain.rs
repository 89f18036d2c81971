//! Ends a dedicated connection so that every command that has run is answered.
//!
//! A drain begins at a handover, when the proxy stops, and when a standby stops sending for a client that it forwards. The proxy forwards
//! the commands that have arrived, and closes its sending side once the server owes no reply. An earlier close could lose a reply, because
//! a server drops its unsent output at the end of the input.
//!
//! | the connection | owes no reply once |
//! |---|---|
//! | has ordinary commands | their replies and a [receipt](crate::protocol::receipt) have arrived |
//! | has a blocked command | that command has its reply, or [`CLIENT UNBLOCK`](crate::session::upstream::unblock) has ended it. The commands behind it never run |
//! | is a kept subscriber's, in a handover | it has its [last messages](super::last_messages) |
//! | is another subscriber's, or has replies that can't be counted | it has stayed silent while the server answered two barriers |

use super::last_messages::{Keeping, LastMessages};
use super::{ClientRead, Connection, Step, UpstreamWrite};
use crate::serve::accept::incoming::IncomingClient;
use crate::serve::accept::thread_state::ThreadContext;
use crate::serve::keep::ending::Ending;
use crate::session::unblocker::Unblocking;
use redoubt_env::{Timer, planted};
use redoubt_types::BootTime;
use redoubt_types::limits::{
    CLIENT_READ_BYTES_MAX, CLIENT_READ_BYTES_MIN, DRAIN_CLIENTS_MAX, DRAIN_WAITING_MAX,
};
use std::task::{Context, Poll};

/// The server may write the first barrier's reply just before this connection's replies.
const SILENT_BARRIERS: u8 = 2;

/// The drain of one connection.
#[derive(Default)]
pub(crate) struct Drain {
    /// The connection's id at the server.
    client_id: Option<u64>,
    /// Whether the end of the client's input begins a drain. A standby that stops still delivers the replies.
    pub(super) is_forwarded: bool,
    /// Becomes [`Ending::Drained`] once the server has answered every command that can still run.
    pub(super) ending: Ending,
    pub(super) keeping: Keeping,
    pub(super) last_messages: Option<LastMessages>,
    running: Option<Box<Running>>,
}

struct Running {
    began: BootTime,
    /// Whether the session's end waits for this client.
    is_leaving: bool,
    /// Fires after each [`DRAIN_WAITING_MAX`].
    timer: Timer,
    has_waited: bool,
    unblocking: Option<Unblocking>,
    /// The barriers that were answered since the server last sent bytes on this connection, and in all.
    silent_barriers: u8,
    barriers: u8,
}

impl Drain {
    pub(crate) fn new(client_id: Option<u64>, arrival: &IncomingClient, common: &ThreadContext) -> Self {
        Drain {
            client_id,
            is_forwarded: arrival.is_forwarded,
            keeping: Keeping::of(arrival, common),
            ..Drain::default()
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.is_leaving)
    }

    /// Whether the client is a subscriber that leaves after all other clients.
    pub(super) fn awaits_last_messages(&self) -> bool {
        self.last_messages.is_some()
    }

    /// Records that the server has sent bytes.
    pub(super) fn on_replies(&mut self) {
        if let Some(running) = &mut self.running {
            running.silent_barriers = 0;
        }
    }
}

impl Connection {
    /// Begins a drain. Later requests are neither read nor executed, so that the replies come to an end.
    pub(super) fn begin_drain(&mut self) {
        let (began, timer) = (self.env.now(), self.env.timer(DRAIN_WAITING_MAX));
        self.drain.running.get_or_insert(Box::new(Running {
            began,
            is_leaving: false,
            timer,
            has_waited: false,
            unblocking: None,
            silent_barriers: 0,
            barriers: 0,
        }));
    }

    /// Begins the drain of a handover or a stop, and reads the bytes that the client has sent so far.
    pub(super) fn begin_leaving(&mut self, cx: &mut Context<'_>) {
        while self.client_read_side == ClientRead::Requests && self.input.len() < CLIENT_READ_BYTES_MAX {
            self.input.reserve(CLIENT_READ_BYTES_MIN);
            // If the client has closed the connection or is gone, the next write detects that.
            if !matches!(self.read_input(cx), Poll::Ready(Ok(1..))) {
                break;
            }
        }
        self.begin_drain();
        if let Some(running) = &mut self.drain.running {
            running.is_leaving = true;
        }
    }

    /// During a drain, closes the write side to the server once the server owes no reply. Call this function when no further request may
    /// be forwarded.
    pub(super) fn end_drain(&mut self, cx: &mut Context<'_>) -> Step {
        if !self.outbound.is_empty() {
            return Step::Idle;
        }
        self.requests.ask_for_last_receipt(&mut self.outbound);
        if !self.outbound.is_empty() {
            return Step::Progress;
        }
        if let Some(step) = self.ask_for_last_messages(cx) {
            return step;
        }
        if !self.is_drained(cx) {
            return Step::Idle;
        }
        let reply_count = self.replies.reply_count();
        // The client's own protocol error closes it anyway.
        self.drain.ending = match self.requests.replies_owed(reply_count) {
            _ if self.client_read_side != ClientRead::Requests => Ending::Closed,
            Some(_) if self.requests.has_last_receipt() => Ending::Drained,
            _ => Ending::Interrupted,
        };
        self.stop_requests(UpstreamWrite::Closing);
        Step::Progress
    }

    fn is_drained(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(running) = &mut self.drain.running else {
            return false;
        };
        while running.timer.as_mut().poll(cx).is_ready() {
            (running.timer, running.has_waited) = (self.env.timer(DRAIN_WAITING_MAX), true);
        }
        let reply_count = self.replies.reply_count();
        let may_be_blocked = self.requests.may_be_blocked(reply_count);
        if may_be_blocked && planted::on("blocked_client_is_half_closed") {
            return true;
        }
        // For example, a module's command may block for ever.
        if self.env.now().since(running.began) > DRAIN_CLIENTS_MAX {
            return true;
        }
        if !may_be_blocked && self.requests.awaits_receipt() {
            return false;
        }
        if !may_be_blocked && let Some(owed) = self.requests.replies_owed(reply_count) {
            running.unblocking = None;
            if reply_count < owed || !self.requests.is_subscribed() {
                // The server must go on sending invalidations while a caching client's replies are held.
                return reply_count >= owed && !self.replies.has_held();
            }
        }
        let unblocker = &self.session.services.unblocker;
        if let Some((number, id)) = self
            .requests
            .lone_blocked_command(reply_count)
            .zip(self.drain.client_id)
        {
            self.replies.drop_last_reply(number, b"-UNBLOCKED");
            running.unblocking.get_or_insert_with(|| unblocker.unblock(id));
            if unblocker.is_working() {
                return false;
            }
        }
        // The other clients' last writes may still serve a blocked command.
        if may_be_blocked && !running.has_waited {
            return false;
        }
        // A subscriber's messages may never pause.
        while running.silent_barriers < SILENT_BARRIERS
            && !(running.has_waited && running.barriers >= SILENT_BARRIERS)
        {
            if self.barrier_wait.poll(&self.session, cx).is_pending() {
                return false;
            }
            running.silent_barriers += 1;
            running.barriers = running.barriers.saturating_add(1);
        }
        true
    }
}

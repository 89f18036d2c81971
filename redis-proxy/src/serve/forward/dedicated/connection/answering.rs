//! Reads the server's replies on a dedicated connection, and writes the released ones to the client.

use super::parts::Caching;
use super::{Connection, ConnectionEnd, Step, UpstreamWrite, poll_read};
use crate::serve::inspect::pause;
use crate::serve::keep::ending::Ending;
use redoubt_env::planted;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::AsyncWrite;

impl Connection {
    /// Writes released replies to the client.
    pub(super) fn write_client(&mut self, cx: &mut Context<'_>) -> Step {
        if let Some(propagation) = &mut self.pauses.propagation {
            if propagation.as_mut().poll(cx).is_pending() {
                return Step::Idle;
            }
            self.pauses.propagation = None;
        }
        let released = self.replies.release(&*self.session);
        if !released.is_empty() {
            return match Pin::new(&mut self.client).poll_write(cx, released) {
                Poll::Ready(Ok(n)) if n > 0 => {
                    self.replies.written(n);
                    self.note_written();
                    Step::Progress
                }
                Poll::Ready(_) => Step::Close(ConnectionEnd::Dropped("the client is gone")),
                // A shard delays this reply while its slot moves. Invalidations must not wait behind it (S13).
                Poll::Pending
                    if self.caching.as_ref().is_some_and(Caching::is_in_shard)
                        && released.starts_with(b"-MOVED ") =>
                {
                    Step::Close(ConnectionEnd::Dropped(
                        "the client uses CLIENT TRACKING, and has used a slot that is moving to another shard",
                    ))
                }
                // A handover does not wait until the client has read its replies.
                Poll::Pending
                    if self.drain.is_leaving() && !self.upstream_readable && !self.replies.has_held() =>
                {
                    Step::Close(ConnectionEnd::Delivered)
                }
                Poll::Pending => Step::Idle,
            };
        }
        if self.upstream_readable || !self.replies.is_empty() {
            return Step::Idle;
        }
        Step::Close(ConnectionEnd::Delivered)
    }

    /// Updates the state after replies were written to the client.
    fn note_written(&mut self) {
        if self.listening_since.is_none() && self.is_listening() {
            self.listening_since = Some(self.env.now());
        }
        self.end_function_change();
    }

    /// Tells the session once the client's changes of the functions are committed.
    pub(super) fn end_function_change(&mut self) {
        if self.changes_functions && self.replies.is_empty() && self.requests.is_settled() {
            self.changes_functions = false;
            self.session.hold.end_function_change();
        }
    }

    /// Reads the server's replies and holds them.
    pub(super) fn read_upstream(&mut self, cx: &mut Context<'_>) -> Step {
        // The replies of a leaving client can't wait in the server.
        let has_space = self.replies.has_space() || self.drain.is_leaving();
        let has_space = (has_space && !self.waits_for_budget) || planted::on("hold_without_bound");
        if !self.upstream_readable || !has_space {
            self.sent_at = None;
            return Step::Idle;
        }
        let tail = self.replies.tail(self.upstream_read.0);
        match poll_read(&mut self.upstream, tail, cx) {
            Poll::Ready(Ok(n)) if n > 0 => {
                self.upstream_read.adapt(n);
                let (now, reply_count) = (self.env.now(), self.replies.reply_count());
                if let Some(sent_at) = self.sent_at.take()
                    && self.requests.replies_owed(reply_count) > Some(reply_count)
                {
                    self.session
                        .services
                        .longest_server_time
                        .record(now.since(sent_at), now);
                }
                // The next append waits for the barrier of these replies. That would only delay a lone client.
                if self.session.hold.has_waiting() {
                    self.session.pressure.expect_barrier();
                }
                let observer = self.settings.as_mut().map(|watch| watch.lock_for_replies());
                if let Err(why) = self.replies.received(n, now, &mut self.requests, observer) {
                    return Step::Close(ConnectionEnd::OutOfStep(why));
                }
                if let Some(bytes) = self.requests.shrunk_backlog.take() {
                    self.session.pressure.on_backlog_shrunk(bytes);
                }
                for pause_request in self.replies.take_asked() {
                    self.session.pause.apply(pause_request, now);
                    let propagation = pause::propagate_pause(Arc::clone(&self.session), self.env.clone());
                    self.pauses.propagation = Some(Box::pin(propagation));
                    self.pauses.delay = None;
                }
                self.drain.on_replies();
                // A server that has only postponed a command reports it as unblocked too, but then sends no receipt.
                if self.replies.has_last_reply() && self.requests.has_last_receipt() {
                    self.drain.ending = Ending::Drained;
                    self.end_upstream();
                }
                Step::Progress
            }
            // Treat an error like a close: the replies before it stay valid.
            Poll::Ready(_) => {
                self.end_upstream();
                Step::Progress
            }
            Poll::Pending => Step::Idle,
        }
    }

    /// Takes no more bytes from the server, and sends it none.
    pub(super) fn end_upstream(&mut self) {
        self.upstream_readable = false;
        self.replies.end_begun(self.env.now());
        self.stop_requests(UpstreamWrite::Closed);
        if let Some(line) = self.last_line.take() {
            self.replies.append_line(&line, self.env.now());
        }
    }
}

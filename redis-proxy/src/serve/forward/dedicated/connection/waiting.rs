//! Closes a waiting client's connection once another cell may have taken over (H30). A waiting client is one that listens for messages, or
//! one that is blocked in a command. If the connection stayed open, the client would keep waiting on a server that may no longer receive
//! the writes.

use super::{ClientRead, Connection, ConnectionEnd, UpstreamWrite};
use std::task::Context;

impl Connection {
    /// Whether the client has asked for invalidations or messages.
    pub(super) fn is_listening(&self) -> bool {
        self.caching.is_some() || self.requests.has_subscribed()
    }

    /// Closes the client's connection if the client was listening or blocked during a *lapse*, a period in which the lease is not valid.
    ///
    /// `listening_since` is set only when the client gets its first reply after asking for invalidations or messages. A client that
    /// connects during a lapse has no reply yet, so its `listening_since` is `None`. Its connection stays open, and the client waits for
    /// its replies like any other client.
    pub(super) fn poll_lapse(&mut self, cx: &mut Context<'_>) -> Option<ConnectionEnd> {
        let is_blocked = self.requests.is_blocked(self.replies.reply_count());
        if self.listening_since.is_none() && !is_blocked {
            return None;
        }
        let lapse = self.lapse.follow(cx);
        let lapsed_at = if self.caching.is_some() {
            lapse.at
        } else {
            lapse.cut_off_at
        };
        if self.listening_since.is_some() && self.listening_since <= lapsed_at {
            return Some(ConnectionEnd::Dropped(
                "the writer's lease expired: the client may miss messages",
            ));
        }
        if is_blocked
            && Some(self.last_read_at) <= lapse.cut_off_at
            && self.client_read_side != ClientRead::Ended
        {
            // Close only the write side of the connection to the server, because the server may already have popped an element for this
            // client. The server sends that reply and then closes the connection. The proxy holds the reply back until the journal has
            // committed the change, as it does for any reply.
            self.stop_requests(UpstreamWrite::Closing);
            cx.waker().wake_by_ref();
        }
        None
    }
}

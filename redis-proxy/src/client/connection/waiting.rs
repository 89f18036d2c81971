//! Closes a client that waits for messages, once another cell may have taken over (H30).

use super::{ClientRead, Connection, Ended, UpstreamWrite};
use std::task::Context;

impl Connection {
    /// Whether the client has asked for invalidations or messages.
    pub(super) fn listens(&self) -> bool {
        self.cache.is_some() || self.requests.has_subscribed()
    }

    /// Acts on a lapse of the lease. A client that came during the lapse has got no reply yet, so it waits as other clients do.
    pub(super) fn poll_lapse(&mut self, cx: &mut Context<'_>) -> Option<Ended> {
        let is_blocked = self.requests.is_blocked(self.replies.answers());
        if self.listening_since.is_none() && !is_blocked {
            return None;
        }
        let lapse = self.lapse.follow(cx);
        let unsure_at = if self.cache.is_some() {
            lapse.at
        } else {
            lapse.cut_off_at
        };
        if self.listening_since.is_some() && self.listening_since <= unsure_at {
            return Some(Ended::Dropped("the lease has lapsed"));
        }
        if is_blocked && Some(self.heard_at) <= lapse.cut_off_at && self.client_read_side != ClientRead::Ended
        {
            // The server may have popped an element for this client. It closes its side after that reply, which waits as usual.
            self.stop_requests(UpstreamWrite::Closing);
            cx.waker().wake_by_ref();
        }
        None
    }
}

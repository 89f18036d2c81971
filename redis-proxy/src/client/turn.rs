//! Decides when a client's requests may be forwarded to the server.
//!
//! The session's [pressure](crate::pressure) has two limits, and both must allow more requests. This module must not know a socket.

use crate::session::Session;
use crate::watched::Watched;
use redoubt_env::net::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// Makes one client wait until its requests may be forwarded.
pub(super) struct Turn {
    session: Arc<Session>,
    backpressure: Watched<bool>,
    /// The future that waits for the next barrier. It is set while the client must wait for a barrier.
    fence: Option<BoxFuture<'static, ()>>,
}

impl Turn {
    pub(super) fn new(session: Arc<Session>) -> Self {
        let backpressure = Watched::new(session.pressure.watch());
        Turn {
            session,
            backpressure,
            fence: None,
        }
    }

    /// Becomes ready when requests may be forwarded. Otherwise the task is woken when that may have changed.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.backpressure.follow(cx) {
            return Poll::Pending;
        }
        while !self.session.pressure.may_pass() {
            let session = Arc::clone(&self.session);
            let fence = self.fence.get_or_insert_with(|| Box::pin(next_fence(session)));
            ready!(fence.as_mut().poll(cx));
            self.fence = None;
        }
        Poll::Ready(())
    }
}

async fn next_fence(session: Arc<Session>) {
    session.pressure.wait_fence(|| session.hold.ask_for_fence()).await;
}

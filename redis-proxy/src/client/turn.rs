//! Decides when a client's requests may be forwarded.
//!
//! Both limits of the session's [pressure](crate::pressure) must allow it. This module must not know a socket.

use crate::session::Session;
use crate::watched::Watched;
use redoubt_env::net::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// One client's turn.
pub(super) struct Turn {
    session: Arc<Session>,
    backpressure: Watched<bool>,
    /// The wait for the next barrier, if one is needed.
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

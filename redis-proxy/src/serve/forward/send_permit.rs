//! Decides when a client's requests may be forwarded to the server.
//!
//! The session's [backpressure](crate::session::backpressure) has two limits. Requests are forwarded only while neither limit is reached. This module must do no
//! I/O.

use crate::session::Session;
use crate::session::watched::Watched;
use redoubt_env::net::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// Makes one client wait until its requests may be forwarded.
pub(crate) struct SendPermit {
    session: Arc<Session>,
    backpressure: Watched<bool>,
    /// The future that waits for the next barrier. It is set while the client must wait for a barrier.
    barrier_wait: Option<BoxFuture<'static, ()>>,
}

impl SendPermit {
    pub(crate) fn new(session: Arc<Session>) -> Self {
        let backpressure = Watched::new(session.pressure.watch());
        SendPermit {
            session,
            backpressure,
            barrier_wait: None,
        }
    }

    /// Returns `Ready` if requests may be forwarded. Otherwise returns `Pending`, and wakes the task when it should check again.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            // Read in this order, because another thread's barrier first turns backpressure on, and then lets more bytes pass.
            let may_pass = self.session.pressure.may_pass();
            if self.backpressure.follow(cx) {
                return Poll::Pending;
            } else if may_pass {
                return Poll::Ready(());
            }
            let session = Arc::clone(&self.session);
            let barrier_wait = self
                .barrier_wait
                .get_or_insert_with(|| Box::pin(next_barrier(session)));
            ready!(barrier_wait.as_mut().poll(cx));
            self.barrier_wait = None;
        }
    }
}

async fn next_barrier(session: Arc<Session>) {
    let request = || session.hold.request_barrier();
    session.pressure.wait_for_barrier(request).await;
}

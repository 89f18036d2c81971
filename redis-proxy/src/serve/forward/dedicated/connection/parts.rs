//! Holds the states of a dedicated connection that most clients never enter: pauses, caching, and the wait for a barrier.

use super::conditions::ConditionWait;
use crate::serve::inspect::pause;
use crate::session::Session;
use crate::session::hold::Cache;
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, Timer};
use redoubt_types::BootTime;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::watch;

/// The pauses that apply to one client.
pub(super) struct Pauses {
    /// The session's CLIENT PAUSE.
    pub(super) watcher: pause::Watcher,
    /// Delays this client's next requests. The timer is set when this client sends a WAIT that asks for more replicas than exist. It is
    /// also set when this client sends a CLIENT PAUSE. In that case, the server's reply ends the delay early. In a shard, a request for the
    /// slot map waits here during a move.
    pub(super) delay: Option<Timer>,
    /// Holds the reply to a CLIENT PAUSE, and the requests after it, until all threads obey the pause.
    pub(super) propagation: Option<BoxFuture<'static, ()>>,
    /// Set while the next command waits until the proxy knows whether it may be mended.
    pub(super) conditions: Option<ConditionWait>,
}

impl Pauses {
    pub(super) fn new(session: Arc<Session>, env: Env) -> Self {
        Pauses {
            watcher: pause::Watcher::new(session, env),
            delay: None,
            propagation: None,
            conditions: None,
        }
    }
}

/// The registrations of a client that uses client-side caching.
pub(super) struct Caching {
    pub(super) cache: Cache,
    /// In a shard, the future becomes ready when a move must close this client. The move waits until the receiver is dropped.
    close_request: Option<(BoxFuture<'static, ()>, watch::Receiver<()>)>,
}

impl Caching {
    pub(super) fn begin(session: &Session) -> Self {
        Caching {
            cache: session.hold.cache(),
            close_request: session.shard().map(|shard| shard.register_cache()),
        }
    }

    pub(super) fn is_in_shard(&self) -> bool {
        self.close_request.is_some()
    }

    /// Whether a move must close this client. `cx` is woken when that changes.
    pub(super) fn must_close(&mut self, cx: &mut Context<'_>) -> bool {
        self.close_request
            .as_mut()
            .is_some_and(|(request, _)| request.as_mut().poll(cx).is_ready())
    }
}

/// The wait for the next barrier (the proxy's `INFO replication`), whose reply shows whether the server is busy.
#[derive(Default)]
pub(super) struct BarrierWait {
    pending: Option<BoxFuture<'static, ()>>,
    /// Since when a command has waited to learn whether the server is busy.
    pub(super) since: Option<BootTime>,
}

impl BarrierWait {
    /// Requests a barrier, and is ready once the server has answered it.
    pub(super) fn poll(&mut self, session: &Arc<Session>, cx: &mut Context<'_>) -> Poll<()> {
        let pending = self.pending.get_or_insert_with(|| {
            let session = Arc::clone(session);
            Box::pin(async move { session.next_barrier().await })
        });
        ready!(pending.as_mut().poll(cx));
        self.pending = None;
        Poll::Ready(())
    }
}

//! Runs the worker of a [group](crate::serve::forward::shared::groups), and ends it.
//!
//! A group *dissolves* when its connection is lost, when the server refuses its barrier, or when it has had no clients for a while. It then
//! sends no more commands. Each client gets its outstanding replies and returns to its dedicated connection. Replies that still lack a
//! barrier get one from a separate connection, which uses the proxy's own user and carries no client's command.

use super::connection::BarrierReply;
use super::timer::poll_timer;
use super::{Worker, poll_until_end};
use crate::protocol::client_state::ClientState;
use crate::protocol::identity::Identity;
use crate::serve::accept::thread_state::ThreadContext;
use crate::serve::forward::shared::client::AfterReplies;
use crate::serve::forward::shared::groups::{CheckRequest, GroupChannels};
use crate::serve::forward::shared::link::{Link, open_for_group};
use crate::serve::forward::shared::shareable::ShareableCommands;
use crate::session::Session;
use crate::session::hold::BatchId;
use crate::session::upstream::{BARRIER, ProveError, prove, prove_for_client};
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, Timer, planted};
use redoubt_types::limits::{
    ARRIVALS_MAX, GROUP_IDLE_MAX, GROUP_REFUSED_PAUSE, GROUP_RETRY_PAUSE, PROVE_DEADLINE, RELEASE_DEADLINE,
    UPSTREAM_RETRY_PAUSE,
};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// Logs a group in, and serves its clients. After a failure the task waits before it ends, which delays the next attempt.
pub(super) async fn open_and_run(
    common: Arc<ThreadContext>,
    session: Arc<Session>,
    identity: Identity,
    commands: ShareableCommands,
    channels: Arc<GroupChannels>,
    checks: mpsc::UnboundedReceiver<CheckRequest>,
) {
    // The permits are for the group's connection, for a check, and for a barrier after the group's connection has failed.
    let Ok(permits) = Arc::clone(&common.dedicated_permits).try_acquire_many_owned(3) else {
        drop(checks);
        return common.env.sleep(GROUP_RETRY_PAUSE).await;
    };
    let pause = match open_for_group(&session, &identity, &common.env).await {
        Ok(conn) => {
            let (sender, arrivals) = mpsc::channel(ARRIVALS_MAX);
            channels.arrivals.get_or_init(|| sender);
            let _checks = common.env.spawn(run_checks(
                common.env.clone(),
                Arc::clone(&session),
                identity.clone(),
                checks,
            ));
            let mut worker = Worker::new(common, Arc::clone(&session), identity.protocol, arrivals);
            worker.clients.plain = Arc::new(commands);
            worker.server.link = Link::Up(conn);
            worker.server.is_group = true;
            return run_group(worker, &session).await;
        }
        Err(ProveError::Refused(error)) => {
            tracing::info!(
                ?identity,
                error,
                "these clients keep their dedicated connections, because the server refuses a shared one for their login. For \
                 NOPERM, give the user +info +echo +ping. WRONGPASS means that the password changed after they logged in"
            );
            GROUP_REFUSED_PAUSE
        }
        Err(error) => {
            tracing::debug!(?identity, %error, "can't open a shared connection to the server for the clients with this login: each keeps its own");
            GROUP_RETRY_PAUSE
        }
    };
    drop((permits, checks));
    common.env.sleep(pause).await;
}

/// Asks the server whether it still accepts `identity`, once for all requests that have arrived.
async fn run_checks(
    env: Env,
    session: Arc<Session>,
    identity: Identity,
    mut checks: mpsc::UnboundedReceiver<CheckRequest>,
) {
    let (state, mut requests) = (ClientState::new(identity, Default::default()), Vec::new());
    while checks.recv_many(&mut requests, usize::MAX).await > 0 {
        let is_accepted = match prove_for_client(&session, &env).await {
            Ok(mut proven) => proven.control.repeat(&state, PROVE_DEADLINE).await.is_ok(),
            Err(_) => false,
        };
        for request in requests.drain(..) {
            if is_accepted || planted::on("h31_resumed_without_check") {
                // The client may have left.
                let _ = request.send(());
            }
        }
    }
}

/// Serves a group's clients, until the group has dissolved or the session is over.
async fn run_group(worker: Worker, session: &Session) {
    let mut group = GroupWorker {
        worker,
        idle: None,
        dissolved: None,
        barrier: None,
    };
    poll_until_end(session, |cx| group.poll(cx)).await;
}

struct GroupWorker {
    worker: Worker,
    /// Runs while the group has no clients.
    idle: Option<Timer>,
    /// Runs once the group has dissolved.
    dissolved: Option<Timer>,
    /// The barrier on a separate connection.
    barrier: Option<BoxFuture<'static, BarrierReply>>,
}

impl GroupWorker {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.worker.poll(cx);
        let Worker {
            common,
            session,
            arrivals,
            clients,
            server,
            ..
        } = &mut self.worker;
        if !clients.clients.is_empty() {
            self.idle = None;
        } else if poll_timer(cx, &mut self.idle, &common.env, GROUP_IDLE_MAX) {
            clients.dissolve(&server.pipeline);
        }
        if !clients.is_dissolved {
            return Poll::Pending;
        }
        arrivals.close();
        while poll_timer(cx, &mut self.dissolved, &common.env, RELEASE_DEADLINE) {
            // A closing client that does not read its last replies would keep the next group with this identity from starting.
            clients.drop_clients(|client| {
                matches!(client.after_replies, AfterReplies::Ends(_)) && client.outbox.held_since().is_none()
            });
        }
        if server.pipeline.batches_in_flight() == 0 {
            server.link = Link::Ended;
            if server.pipeline.wants_barrier() && !clients.clients.is_empty() {
                let barrier = self.barrier.get_or_insert_with(|| {
                    let batch = server.pipeline.seal_for_other_connection();
                    Box::pin(separate_barrier(Arc::clone(session), common.env.clone(), batch))
                });
                if let Poll::Ready(reply) = barrier.as_mut().poll(cx) {
                    self.barrier = None;
                    server.handle_barrier_reply(&reply, common.env.now(), clients);
                    cx.waker().wake_by_ref();
                }
            }
        }
        if !clients.clients.is_empty() {
            return Poll::Pending;
        }
        // A client may have reserved its place before the channel was closed.
        match arrivals.poll_recv(cx) {
            Poll::Ready(None) => return Poll::Ready(()),
            Poll::Ready(Some(arrival)) => {
                self.worker.admit(arrival);
                cx.waker().wake_by_ref();
            }
            Poll::Pending => {}
        }
        Poll::Pending
    }
}

/// Sends the barrier of `batch` on a new connection, as the proxy's user. Retries until the server answers with text.
async fn separate_barrier(session: Arc<Session>, env: Env, batch: BatchId) -> BarrierReply {
    loop {
        if let Ok(mut proven) = prove(&session, &env).await {
            let mark = session.mark(env.now());
            if let Ok(reply) = proven.control.call(BARRIER, PROVE_DEADLINE).await
                && reply.as_error().is_none()
            {
                return BarrierReply { batch, reply, mark };
            }
        }
        env.sleep(UPSTREAM_RETRY_PAUSE).await;
    }
}

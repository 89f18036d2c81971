//! The worker is one task that moves the bytes of all clients of a shared connection.
//!
//! It decides when to read and send. It sends the clients' commands in batches. Each batch ends with a *barrier*, which asks for the
//! server's replication offset. A client gets a reply only after the barrier of that batch is answered, and the journal has committed what
//! the reply depends on. Each client's commands are executed and answered in order, even across a move to a dedicated connection. A client
//! is dropped if the outcome of its command is unknown. A read never overtakes the same client's earlier write, because both use the same
//! connection in order.
//!
//! The worker polls its parts in a fixed order. [`SharedConnection`] reads from the server, [`ReplyReleaser`] follows the journal's
//! progress, [`ClientTable`] writes to the clients, and [`BatchSender`] reads from the clients and sends batches.

mod blocked;
mod clients;
mod connection;
mod departures;
mod drain;
mod group;
mod outage;
mod queue;
mod reply;
mod send;
mod spare;
mod timer;

use super::groups::Groups;
use super::link::Link;
use crate::protocol::resp_version::Protocol;
use crate::serve::accept::closing::ClosingClient;
use crate::serve::accept::incoming::IncomingClient;
use crate::serve::accept::thread_state::{ThreadContext, leave_requested, session_before_drain};
use crate::serve::keep::ending::Ending;
use crate::session::Session;
use crate::session::client_limits::IDLE_CHECK_EVERY;
use crate::session::watched::Watched;
use clients::ClientTable;
use connection::SharedConnection;
use departures::OtherWorkers;
use redoubt_env::net::BoxFuture;
use redoubt_env::{Timer, planted};
use redoubt_types::limits::{ARRIVALS_MAX, CLIENT_ROUNDS_MAX};
use reply::ReplyReleaser;
use send::BatchSender;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use timer::poll_timer;
use tokio::sync::mpsc;

/// How many times the worker looks for overdue clients within the duration of one release deadline. It checks periodically because a timer
/// for each batch would cost more than the batch itself.
const CHECKS_PER_DEADLINE: u32 = 16;

/// Runs this thread's workers for each session, one for each RESP version. Clients reach them through `common.worker_sender`.
pub(crate) async fn run_workers(common: Arc<ThreadContext>) {
    let mut serving = common.serving.clone();
    while let Some(session) = session_before_drain(&common, &mut serving).await {
        let (worker_sender, arrivals) = mpsc::channel(ARRIVALS_MAX);
        let (other_worker, others) = mpsc::channel(ARRIVALS_MAX);
        common.worker_sender.send_replace(Some(worker_sender.clone()));
        let (context, of_groups) = (Arc::clone(&common), Arc::clone(&session));
        let start_group = Box::new(move |identity, commands, channels, checks| {
            let (common, session) = (Arc::clone(&context), Arc::clone(&of_groups));
            context.env.spawn(group::open_and_run(
                common, session, identity, commands, channels, checks,
            ))
        });
        let groups = Arc::new(Groups::new(Arc::clone(&common.dedicated_permits), start_group));
        let workers = [
            (Protocol::Resp2, arrivals, other_worker),
            (Protocol::Resp3, others, worker_sender),
        ];
        // Each worker is its own task, so that the next session has workers even if one of these fails.
        let workers = workers.map(|(protocol, arrivals, other_worker)| {
            let (context, session) = (Arc::clone(&common), Arc::clone(&session));
            let mut worker = Worker::new(context, session, protocol, arrivals);
            worker.clients.departures.others = Some(OtherWorkers {
                other_protocol: other_worker,
                groups: Arc::clone(&groups),
            });
            common.env.spawn(worker.run())
        });
        let ended = async {
            for worker in workers {
                worker.await;
            }
        };
        let mut leaving = session.leaving();
        let closes = async {
            if leaving.wait_for(|leaves| *leaves).await.is_ok() {
                common.worker_sender.send_replace(None);
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = ended => {}
            () = closes => {}
        }
        common.worker_sender.send_replace(None);
    }
}

/// Polls a worker until it is ready or the session is over.
async fn poll_until_end(session: &Session, mut poll: impl FnMut(&mut Context<'_>) -> Poll<()>) {
    let mut session_end = pin!(session.wait_end());
    let serve = poll_fn(|cx| match session_end.as_mut().poll(cx) {
        Poll::Ready(_) => Poll::Ready(()),
        Poll::Pending => poll(cx),
    });
    // The worker counts its rounds and yields by itself. Tokio's budget of socket calls is turned off, because it would end a round in the
    // middle of a batch.
    tokio::task::unconstrained(serve).await;
}

/// The state of one worker, for one session.
struct Worker {
    common: Arc<ThreadContext>,
    session: Arc<Session>,
    arrivals: mpsc::Receiver<IncomingClient>,
    clients: ClientTable,
    server: SharedConnection,
    releaser: ReplyReleaser,
    sender: BatchSender,
    /// A copy of the number of bytes that the worker owes its clients, for monitoring.
    owed_bytes: Arc<AtomicUsize>,
    deadline: Option<Timer>,
    /// The server's `timeout`, and the timer of the next search for idle clients.
    timeout: Watched<u32>,
    idle_check: Option<Timer>,
    /// Becomes ready when the clients must leave.
    drain: BoxFuture<'static, ()>,
}

impl Worker {
    /// Creates a worker of `session` for the clients from `arrivals`.
    fn new(
        common: Arc<ThreadContext>,
        session: Arc<Session>,
        protocol: Protocol,
        arrivals: mpsc::Receiver<IncomingClient>,
    ) -> Self {
        let owed_bytes = session.counters.register_unsent_bytes();
        let mut releaser = ReplyReleaser::new(&session, common.env.clone());
        let release_point = releaser.release_point.get();
        Worker {
            drain: Box::pin(leave_requested(&common, &session)),
            clients: ClientTable::new(Arc::clone(&common), Arc::clone(&session)),
            server: SharedConnection::new(&common, Arc::clone(&session), protocol, release_point),
            sender: BatchSender::new(Arc::clone(&common), Arc::clone(&session)),
            timeout: Watched::new(session.services.client_limits.timeout.subscribe()),
            idle_check: None,
            releaser,
            common,
            session,
            arrivals,
            owed_bytes,
            deadline: None,
        }
    }

    /// Serves until the session is over, and then drops every client's connection. While the proxy stops, the worker keeps running even
    /// without clients, since the worker for the other RESP version may still pass clients to it.
    async fn run(mut self) {
        let session = Arc::clone(&self.session);
        // This guard ends the session when the worker ends, unless the proxy is stopping. So no task waits for ever for a worker that is
        // gone.
        let end = session.end_with_guard("a bug ended the proxy's task for the shared connection");
        // While the proxy stops, the worker is dropped once the clients have left. The session must outlive the worker in that case,
        // because the session still has bytes to commit.
        let _end = end.unless(self.common.draining.clone());
        if self.server.protocol == Protocol::Resp2 && self.common.env.threads() > 1 {
            // Connect now, because the server may no longer accept connections by the time this thread gets its first client.
            self.server.open_link();
        }
        let serve = poll_until_end(&session, |cx| {
            self.poll(cx);
            Poll::Pending
        });
        serve.await;
    }

    fn poll(&mut self, cx: &mut Context<'_>) {
        // Register the waker before taking the list of ready clients. In the opposite order, a client that becomes ready between the two
        // steps would wake no task.
        self.clients.ready.register(cx.waker());
        if !self.clients.draining && self.drain.as_mut().poll(cx).is_ready() {
            self.clients.begin_drain();
        }
        self.poll_timeout(cx);
        for round in 1.. {
            let mut progress = self.take_arrivals(cx);
            progress |= self.server.read_link(cx, &mut self.clients);
            progress |= self.releaser.release(cx, &mut self.server, &mut self.clients);
            progress |= self.clients.serve_listed(&self.server.pipeline);
            progress |= self.sender.send_batch(cx, &mut self.server, &mut self.clients);
            if !progress {
                break;
            }
            if round == CLIENT_ROUNDS_MAX {
                cx.waker().wake_by_ref();
                break;
            }
        }
        // The clients of a group have their dedicated connections already.
        let wants_spares = self.clients.has_had_clients() && !self.server.is_group;
        let spares = &mut self.clients.departures.spares;
        spares.keep_spares(cx, &self.session, &self.common.env, wants_spares);
        self.poll_deadline(cx);
        debug_assert!(
            self.clients.owed == 0 || !self.clients.clients.is_empty(),
            "{} bytes of replies are unsent, but no client is left",
            self.clients.owed
        );
        self.owed_bytes.store(self.clients.owed, Ordering::Relaxed);
    }

    /// Admits new and returning clients.
    fn take_arrivals(&mut self, cx: &mut Context<'_>) -> bool {
        let mut progress = false;
        self.clients.departures.remove_finished(cx);
        while let Some(arrival) = self.clients.departures.next_returning(cx) {
            if arrival.protocol == self.server.protocol {
                self.admit(arrival);
            } else {
                self.clients.departures.pass_to_other(arrival, &self.common.env);
            }
            progress = true;
        }
        while let Poll::Ready(Some(arrival)) = self.arrivals.poll_recv(cx) {
            self.admit(arrival);
            progress = true;
        }
        progress
    }

    fn admit(&mut self, mut arrival: IncomingClient) {
        if !arrival.enter(&self.session, &self.common.env) {
            return self.common.closing.close(
                ClosingClient::new(arrival.conn, b"", Ending::Drained),
                arrival.permit,
            );
        }
        if matches!(self.server.link, Link::Unopened) {
            // Connect at the first client, because not every session has clients of both RESP versions.
            self.server.open_link();
        }
        let key = self.clients.insert(arrival);
        if self.clients.draining {
            self.clients.read_final_input(key);
        }
    }

    /// Drops the clients that the server would close for its `timeout`. The server itself sees only the shared connection.
    fn poll_timeout(&mut self, cx: &mut Context<'_>) {
        let seconds = self.timeout.follow(cx);
        while seconds > 0 && poll_timer(cx, &mut self.idle_check, &self.common.env, IDLE_CHECK_EVERY) {
            self.clients.drop_silent(seconds);
        }
    }

    /// Drops the clients whose replies were held, or whose commands have waited, past the deadline.
    fn poll_deadline(&mut self, cx: &mut Context<'_>) {
        let deadline = self.common.options.release_deadline;
        loop {
            let has_waiting = self.clients.queue.has_stalled_clients() || self.clients.outage.is_some();
            if !has_waiting && !self.server.pipeline.is_holding() {
                self.deadline = None;
                return;
            }
            let every = deadline / CHECKS_PER_DEADLINE;
            if !poll_timer(cx, &mut self.deadline, &self.common.env, every) {
                return;
            }
            if !planted::on("no_deadline") {
                self.clients.drop_overdue(deadline);
            }
        }
    }
}

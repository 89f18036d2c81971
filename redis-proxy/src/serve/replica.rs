//! Answers clients as a replica does: at the client port of a shard's standby, and at the stale-reads port. A read takes this path:
//!
//! | module | step |
//! |---|---|
//! | `client`, `rare_events`, `requests` | Read the client's commands |
//! | `commands` | Decide whether this cell or the master answers, or the client is redirected |
//! | `connection`, `transaction`, `queries` | Run the commands in the client's order |
//! | `rounds` | For a current read, learn a tail that covers every write which was acknowledged before the read arrived (H33) |
//! | `freshness` | For a read that may be old, know a tail that is at most `--stale-reads-max-ms` old |
//! | `reader`, `watch_server`, `batch` | Check that the server has that tail, and run the reads of many clients together |
//! | `expiry` | Find the replies that the server's clock has changed (H34) |
//! | `links`, `link`, `subscriptions` | Keep the client's connections to the server and to the master |
//!
//! The master answers every current read that this cell can't prove. A read that may be old gets `STALE` instead, except during a takeover.
//! While this cell serves, its own session is the master. No write reaches the standby's server, which may become the master at any moment.

mod batch;
mod cell;
mod client;
mod commands;
mod connection;
mod expiry;
mod freshness;
mod link;
mod links;
mod queries;
mod rare_events;
mod reader;
mod requests;
mod rounds;
mod subscriptions;
mod transaction;
mod watch_server;

use crate::protocol::port_kind::PortKind;
use crate::serve::accept::thread_choice::ThreadLoads;
use crate::serve::accept::thread_state::{wait_for_request, wait_for_session};
use crate::serve::accept::{port, protected};
use bytes::BytesMut;
pub(crate) use cell::ReplicaCell;
use client::Client;
use connection::Connection;
use rare_events::{RareEvents, take};
use reader::Reader;
use redoubt_env::Task;
use redoubt_env::net::{Conn, Listener};
use redoubt_security::limits::PortLimits;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use tokio::sync::{mpsc, watch};

/// The reads that may wait for one thread's reader. Each client has at most one request there.
const QUEUED_MAX: usize = 64 * 1024;

/// Serves the clients of a replica.
pub(crate) struct Replica {
    pub(crate) cell: Arc<ReplicaCell>,
    /// The reader of each thread.
    readers: Vec<mpsc::Sender<batch::Job>>,
    /// Each client of the stale-reads port holds a receiver.
    clients: watch::Sender<()>,
    _tasks: Vec<Task<()>>,
}

/// A client that has connected to a replica's port.
pub(crate) struct ReplicaClient {
    pub(crate) conn: Box<dyn Conn>,
    /// The bytes that were read from the client already.
    pub(crate) input: BytesMut,
    /// The client's address.
    pub(crate) peer: String,
    pub(crate) port: PortKind,
    /// The thread that serves the client.
    pub(crate) thread: usize,
}

impl Replica {
    /// Starts the tasks, which run until the result is dropped.
    pub(crate) fn start(cell: ReplicaCell) -> Arc<Self> {
        let (env, cell) = (cell.context.env.clone(), Arc::new(cell));
        let tails = match cell.freshness {
            Some(_) => env.spawn(Arc::clone(&cell).follow_freshness()),
            None => env.spawn(Arc::clone(&cell.rounds).run(Arc::clone(&cell.context))),
        };
        let mut tasks = vec![tails, env.spawn(Arc::clone(&cell).follow_commands())];
        let readers = Vec::from_iter((0..env.threads()).map(|thread| {
            let (reader, jobs) = mpsc::channel(QUEUED_MAX);
            tasks.push(env.spawn_on(thread, Reader::new(Arc::clone(&cell)).run(jobs)));
            reader
        }));
        Arc::new(Replica {
            cell,
            readers,
            clients: watch::Sender::default(),
            _tasks: tasks,
        })
    }

    /// Waits until the stale-reads port has no client.
    pub(crate) async fn wait_until_empty(&self) {
        self.clients.closed().await;
    }

    /// Serves the stale-reads port, for ever. Once `draining` is true, each client gets its outstanding replies, and is closed.
    pub(crate) async fn serve_port(
        self: Arc<Self>,
        listener: Box<dyn Listener>,
        limits: PortLimits,
        draining: watch::Receiver<bool>,
    ) {
        let env = &self.cell.context.env;
        let loads = ThreadLoads::new(env.threads(), self.cell.options.clients_per_thread);
        let serve_connection = |conn, peer| {
            let (replica, slot) = (Arc::clone(&self), loads.assign());
            let arrival = ReplicaClient {
                conn,
                input: BytesMut::new(),
                peer,
                port: PortKind::Plain,
                thread: slot.thread(),
            };
            // A client that comes too late must not delay the stop.
            let counted = (!*draining.borrow()).then(|| self.clients.subscribe());
            let drains = wait_for_request(env.clone(), draining.clone());
            let serving = counted
                .as_ref()
                .map(|_| env.spawn_on(slot.thread(), async move { replica.serve(arrival, drains).await }));
            async move {
                let _held = (slot, counted);
                if let Some(serving) = serving {
                    serving.await;
                }
                Ok(())
            }
        };
        port::serve(env, listener, limits, "stale reads", serve_connection).await;
    }

    /// Serves a client until it leaves, or until this cell starts or stops serving as the master. Once `drains` is ready, the client gets
    /// the replies to the commands that it has sent, and is closed. Returns whether the cell's role has changed.
    pub(crate) async fn serve(&self, mut arrival: ReplicaClient, drains: impl Future<Output = ()>) -> bool {
        let (env, options) = (self.cell.context.env.clone(), &self.cell.options);
        if options.is_subject_to_protection(&arrival.peer) {
            let admitted = protected::admit_remote(&env, options, &self.cell.status.server, arrival.conn);
            let Some(conn) = Box::pin(admitted).await else {
                return false;
            };
            arrival.conn = conn;
        }
        let mut serving = self.cell.status.serving.clone();
        serving.mark_unchanged();
        let role_changes = async {
            match self.cell.shard {
                Some(_) => drop(wait_for_session(&mut serving).await),
                None => drop(serving.changed().await),
            }
        };
        let events = poll_fn(|cx| Poll::Ready(RareEvents::of(cx))).await;
        let charge = self.cell.client_limit.share();
        let client = Client::new(env, arrival.conn, arrival.input, charge, Arc::clone(&events));
        let reader = self.readers[arrival.thread].clone();
        let mut connection = Connection::new(&self.cell, reader, client, &arrival.peer, arrival.port);
        let (mut drains, mut role_changes) = (Box::pin(drains), Box::pin(role_changes));
        let ended = {
            let mut running = pin!(connection.serve(&events));
            poll_fn(|cx| {
                if take(&events.is_stop_due) {
                    if events.poll(|cx| role_changes.as_mut().poll(cx)).is_ready() {
                        return Poll::Ready(Ok(true));
                    } else if !events.is_draining.load(Ordering::Relaxed) {
                        let is_draining = events.poll(|cx| drains.as_mut().poll(cx)).is_ready();
                        events.is_draining.store(is_draining, Ordering::Relaxed);
                    }
                }
                running.as_mut().poll(cx).map_ok(|()| false)
            })
            .await
        };
        if let Err(error) = &ended {
            tracing::debug!(arrival.peer, %error, "closing a client of this replica");
        }
        // Lettuce repeats an unanswered read after an orderly close, but fails it after a reset.
        Box::pin(connection.into_client().close()).await;
        ended.unwrap_or(false)
    }
}

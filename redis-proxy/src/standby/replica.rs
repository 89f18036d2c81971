//! Answers clients as a replica does, and serves current reads from the standby's own server.
//!
//! This module serves the client port of a shard's standby, and the stale-reads port with `--stale-reads-max-ms 0`. A read takes this path:
//!
//! | module | step |
//! |---|---|
//! | `client`, `rare_events`, `requests` | Read the client's commands |
//! | `commands`, `keys` | Decide whether this cell or the master answers, or the client is redirected |
//! | `connection`, `transaction`, `queries` | Run the commands in the client's order |
//! | `rounds` | Learn a tail that covers every write which was acknowledged before the read arrived (H33) |
//! | `reader`, `watch_server`, `batch` | Wait until the server has that tail, and run the reads of many clients together |
//! | `expiry` | Find the replies that the server's clock has changed (H34) |
//! | `links`, `link`, `subscriptions` | Keep the client's connections to the server and to the master |
//!
//! The master answers every read that this cell can't prove to be current. No write reaches the standby's server, which may become the
//! master at any moment.

mod batch;
mod cell;
mod client;
mod commands;
mod connection;
mod expiry;
mod identity;
mod keys;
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

use crate::accept::listeners::PortKind;
use crate::accept::port;
use crate::accept::thread_choice::ThreadLoads;
use crate::accept::thread_state::wait_for_session;
use bytes::BytesMut;
pub(crate) use cell::ReplicaCell;
use client::Client;
use connection::Connection;
use rare_events::{RareEvents, take};
use reader::Reader;
use redoubt_env::Task;
use redoubt_env::net::{Conn, Listener};
use redoubt_security::limits::PortLimits;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use tokio::sync::mpsc;

/// The reads that may wait for one thread's reader. Each client has at most one request there.
const QUEUED_MAX: usize = 64 * 1024;

/// Serves the clients of a replica.
pub(crate) struct Replica {
    pub(crate) cell: Arc<ReplicaCell>,
    /// The reader of each thread.
    readers: Vec<mpsc::Sender<batch::Job>>,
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
        let mut tasks = vec![
            env.spawn(Arc::clone(&cell.rounds).run(Arc::clone(&cell.context))),
            env.spawn(Arc::clone(&cell).follow_commands()),
        ];
        let readers = Vec::from_iter((0..env.threads()).map(|thread| {
            let (reader, jobs) = mpsc::channel(QUEUED_MAX);
            tasks.push(env.spawn_on(thread, Reader::new(Arc::clone(&cell)).run(jobs)));
            reader
        }));
        Arc::new(Replica {
            cell,
            readers,
            _tasks: tasks,
        })
    }

    /// Serves the stale-reads port, for ever.
    pub(crate) async fn serve_port(self: Arc<Self>, listener: Box<dyn Listener>, limits: PortLimits) {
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
            let serving = env.spawn_on(
                slot.thread(),
                async move { replica.serve(arrival, pending()).await },
            );
            async move {
                let _slot = slot;
                serving.await;
                Ok(())
            }
        };
        port::serve(env, listener, limits, "stale reads", serve_connection).await;
    }

    /// Serves a client until it leaves, or until this cell starts or stops serving as the master. Once `drains` is ready, the client gets
    /// the replies to the commands that it has sent, and is closed.
    pub(crate) async fn serve(&self, arrival: ReplicaClient, drains: impl Future<Output = ()>) {
        let mut serving = self.cell.status.serving.clone();
        serving.mark_unchanged();
        let role_changes = async {
            match self.cell.shard {
                Some(_) => drop(wait_for_session(&mut serving).await),
                None => drop(serving.changed().await),
            }
        };
        let env = self.cell.context.env.clone();
        let client = Client::new(env, arrival.conn, arrival.input, self.cell.client_limit.share());
        let reader = self.readers[arrival.thread].clone();
        let connection = Connection::new(&self.cell, reader, client, &arrival.peer, arrival.port);
        let events = poll_fn(|cx| Poll::Ready(RareEvents::of(cx))).await;
        let (mut drains, mut role_changes) = (Box::pin(drains), Box::pin(role_changes));
        let mut running = pin!(connection.run(&events));
        let ended = poll_fn(|cx| {
            if take(&events.is_stop_due) {
                if events.poll(|cx| role_changes.as_mut().poll(cx)).is_ready() {
                    return Poll::Ready(Ok(()));
                } else if !events.is_draining.load(Ordering::Relaxed) {
                    let is_draining = events.poll(|cx| drains.as_mut().poll(cx)).is_ready();
                    events.is_draining.store(is_draining, Ordering::Relaxed);
                }
            }
            running.as_mut().poll(cx)
        });
        if let Err(error) = ended.await {
            tracing::debug!(arrival.peer, %error, "closed a client of this replica");
        }
    }
}

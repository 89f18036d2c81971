//! Accepts RESP clients, and passes each to the task that serves it.
//!
//! During a session, the proxy serves a limited number of clients. A client that connects between two sessions gets no reply while it
//! waits. The option `--release-deadline-ms` limits that wait. A client receives only bytes that the session has released. The one
//! exception is the error that refuses the connection itself. This module must not access the journal.
//!
//! A client connects at one of the [`listeners`], where `proxy_protocol` reads a load balancer's header. `thread_choice` assigns the client
//! to a thread, and [`client_limit`] gives the client a slot. The module `incoming` represents such a new client. `route` then passes the
//! client to [`crate::serve::forward`], or to the cell that currently serves clients. `parking` repeats that for each master of a kept
//! client. `abandoned` drops a client that gives up while it waits. `thread_state` holds the state that the clients of one thread share.
//! `closing` gives a client its last replies. `port` accepts the connections of the Sentinel and stale-reads ports. `own_port` leads
//! the latter's reads to the session. `protected` refuses the clients that the server's protected mode would refuse.

pub(crate) mod abandoned;
pub mod client_limit;
pub(crate) mod closing;
pub(crate) mod incoming;
pub mod listeners;
pub(crate) mod own_port;
mod parking;
pub(crate) mod port;
pub(crate) mod protected;
pub(crate) mod proxy_protocol;
mod read_only;
mod route;
pub(crate) mod thread_choice;
pub(crate) mod thread_state;
mod virtual_ip;

pub use thread_state::Options;

use crate::cell::observe::ServerObservation;
use crate::cell::serving_cell::WriterLocation;
use crate::cell::shard::ShardCell;
use crate::protocol::port_kind::PortKind;
use crate::serve::forward::shared::run_workers;
use crate::serve::keep::Keeper;
use crate::serve::refused_logins::RefusedLogins;
use crate::serve::replica::Replica;
use crate::session::Session;
use crate::session::upstream::remedy::MORE_OPEN_FILES;
use client_limit::ClientLimit;
use closing::ClosingClients;
use futures_util::stream::{FuturesUnordered, StreamExt};
use incoming::{IncomingClient, TOO_MANY_CLIENTS, reject_client};
use parking::serve_client;
use redoubt_env::net::Listener;
use redoubt_env::{Env, Task};
use redoubt_security::PacedLog;
use redoubt_types::limits::ACCEPT_PAUSE;
use redoubt_types::warning::{Topic, Warning};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use thread_choice::ThreadLoads;
use thread_state::{ThreadContext, drain_requested};
use tokio::sync::{Semaphore, watch};

/// How many clients may connect to the server at one time. A connection beyond the server's `tcp-backlog` waits a second for its next SYN,
/// and older kernels cut that backlog to 128.
const CONNECT_TURNS: usize = 100;

/// Accepts as many clients as `client_limit` allows, and serves each under the session in `serving`. Dropping the future drops every
/// connection.
///
/// Once `draining` is true, this function accepts no more clients. Each connected client gets the replies to the commands that it has
/// already sent, and then its connection is closed. The function returns when all connections are closed.
pub async fn serve(
    listener: Box<dyn Listener>,
    cell: (
        watch::Receiver<Option<Arc<Session>>>,
        watch::Receiver<WriterLocation>,
    ),
    options: Options,
    client_limit: ClientLimit,
    env: Env,
    draining: watch::Receiver<bool>,
) {
    let listeners = vec![(listener, PortKind::Plain)];
    serve_cell(
        listeners,
        cell,
        options,
        client_limit,
        env,
        draining,
        CellParts::default(),
    )
    .await;
}

/// The parts that only some cells have.
#[derive(Default)]
pub(crate) struct CellParts {
    pub(crate) shard: Option<Arc<ShardCell>>,
    /// Serves the clients of a shard's standby.
    pub(crate) replica: Option<Arc<Replica>>,
    pub(crate) has_virtual_ip: bool,
    pub(crate) keeper: Option<Arc<Keeper>>,
    pub(crate) server: Option<watch::Receiver<ServerObservation>>,
}

/// Works like [`serve`], for a cell with further parts.
pub(crate) async fn serve_cell(
    mut listeners: Vec<listeners::ClientPort>,
    (serving, writer_location): (
        watch::Receiver<Option<Arc<Session>>>,
        watch::Receiver<WriterLocation>,
    ),
    options: Options,
    client_limit: ClientLimit,
    env: Env,
    draining: watch::Receiver<bool>,
    parts: CellParts,
) {
    let may_have_virtual_ip = Arc::new(AtomicBool::new(parts.has_virtual_ip));
    let _virtual_ip = parts.has_virtual_ip.then(|| {
        let (serving, location) = (serving.clone(), writer_location.clone());
        env.spawn(virtual_ip::follow(
            env.clone(),
            serving,
            location,
            Arc::clone(&may_have_virtual_ip),
        ))
    });
    let nonce = u128::from_le_bytes(env.random_bytes());
    let marker_prefix: Arc<str> = format!("REDOUBT-REFUSED-{nonce:032x}-").into();
    let dedicated_permits = Arc::new(Semaphore::new(options.own_max.min(Semaphore::MAX_PERMITS)));
    let connect_turns = Arc::new(Semaphore::new(CONNECT_TURNS));
    let log = Arc::new(PacedLog::new(&env));
    let refused_logins = RefusedLogins::new(&env);
    let (mut threads, mut worker_tasks) = (Vec::new(), Vec::new());
    for thread in 0..env.threads() {
        let common = Arc::new(ThreadContext {
            serving: serving.clone(),
            writer_location: writer_location.clone(),
            options: options.clone(),
            draining: draining.clone(),
            marker_prefix: Arc::clone(&marker_prefix),
            worker_sender: watch::Sender::new(None),
            dedicated_permits: Arc::clone(&dedicated_permits),
            connect_turns: Arc::clone(&connect_turns),
            log: Arc::clone(&log),
            refused_logins: refused_logins.clone(),
            shard: parts.shard.clone(),
            may_have_virtual_ip: Arc::clone(&may_have_virtual_ip),
            keeper: parts.keeper.clone(),
            server: parts.server.clone(),
            closing: ClosingClients::new(env.clone(), draining.clone()),
            env: env.clone(),
        });
        if options.shared {
            worker_tasks.push(env.spawn_on(thread, run_workers(Arc::clone(&common))));
        }
        threads.push(common);
    }
    let thread_loads = ThreadLoads::new(threads.len(), options.clients_per_thread);
    let mut clients: FuturesUnordered<Task<()>> = FuturesUnordered::new();
    let mut retry = env.retry();
    let mut stops = pin!(drain_requested(&threads[0]));
    loop {
        tokio::select! {
            // Remove finished clients first, so that they don't count towards the limit when the next client connects.
            biased;
            Some(_) = clients.next() => {}
            () = &mut stops => break,
            (accepted, port) = listeners::accept(&mut listeners) => match accepted {
                Ok((conn, peer)) => {
                    retry.succeeded();
                    let thread_slot = thread_loads.assign();
                    let thread = thread_slot.thread();
                    if let Some(permit) = client_limit.try_admit(thread_slot) {
                        let is_remote = options.is_subject_to_protection(&peer);
                        let arrival = IncomingClient { port, is_remote, ..IncomingClient::new(conn, peer, permit) };
                        let replica = parts.replica.clone().map(|replica| (replica, thread));
                        clients.push(env.spawn_on(thread, serve_client(Arc::clone(&threads[thread]), replica, arrival)));
                    } else {
                        log.warn(format!("too many clients, so one was refused: {} are connected (--clients-max)", client_limit.taken()));
                        reject_client(&env, conn, TOO_MANY_CLIENTS).await;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "can't accept a client's connection: if the proxy has too many open files, raise `ulimit -Hn`");
                    let cause = format!("the proxy can't accept client connections: {error}");
                    retry.failed(env.now(), Warning::new(Topic::Refusals, cause, MORE_OPEN_FILES));
                    env.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
    // Close the listeners, so that the operating system refuses new clients and they connect elsewhere.
    drop(listeners);
    client_limit.wait_until_empty().await;
}

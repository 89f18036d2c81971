//! Serves the ports that speak Sentinel's protocol, so that a Sentinel client finds the serving cell and the standbys.
//!
//! The module `poll` asks the journal's leader in the background, and `topology` keeps the result. So a request waits for a node only just
//! after the start. Each connection reads a `view` of the topology, which lists either the plain ports or the TLS ports. The connection's
//! `session` answers commands from that view. The module `events` turns the differences between two views into events. Only this file,
//! `poll` and `links` do I/O.

mod events;
mod links;
mod poll;
mod replies;
mod session;
mod subscriptions;
mod topology;
mod view;
mod wire;

use crate::cell::serving_cell::WriterLocation;
use crate::protocol::reply::{Reply, id_of};
use crate::serve::accept::port;
use crate::session::context::CellContext;
use bytes::BytesMut;
use futures_util::future::join_all;
use redoubt_env::Env;
use redoubt_env::net::{Conn, Listener};
use redoubt_security::limits::{PortOptions, close_with};
use redoubt_types::BootTime;
use replies::Context;
use session::Session;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, watch};
use topology::{DOWN_AFTER, Topology};

use view::PortKind;

/// The maximum number of connections to each port. An application's Sentinel client keeps one or two connections open.
const CONNECTIONS_MAX: usize = 4096;

/// The state that all connections share.
struct SharedState {
    env: Env,
    name: String,
    /// This Sentinel's run id.
    id: String,
    started: BootTime,
    /// Each client holds one receiver.
    topology: watch::Sender<Topology>,
    /// Wakes the polling task when a client connects.
    connected: Notify,
    last_client_id: AtomicI64,
}

impl SharedState {
    fn new(env: &Env, name: String, own_address: String) -> Self {
        SharedState {
            env: env.clone(),
            name,
            id: id_of(&own_address),
            started: env.now(),
            topology: watch::Sender::new(Topology::new(own_address)),
            connected: Notify::new(),
            last_client_id: AtomicI64::new(0),
        }
    }

    /// Changes the topology. Wakes the connections only if the change may produce an event, or ends their first wait.
    fn update(&self, change: impl FnOnce(&mut Topology, BootTime)) {
        self.topology.send_if_modified(|topology| {
            let before =
                PortKind::ALL.map(|ports| (ports, topology.view(ports), topology.is_informed(ports)));
            change(topology, self.env.now());
            before.iter().any(|(ports, view, was_informed)| {
                !view.has_same_states(&topology.view(*ports)) || *was_informed != topology.is_informed(*ports)
            })
        });
    }
}

/// Serves the Sentinel ports for ever. Each listener comes with the kind of ports (plain or TLS) that it announces to its clients.
pub(crate) async fn run(
    cell: Arc<CellContext>,
    listeners: Vec<(Box<dyn Listener>, PortKind)>,
    options: PortOptions,
    writer_location: watch::Receiver<WriterLocation>,
) {
    let (env, name) = (&cell.env, cell.config.sentinel_master.clone());
    let common = Arc::new(SharedState::new(env, name, cell.config.own_sentinel()));
    let _tasks = [
        env.spawn(follow_writer(Arc::clone(&common), writer_location)),
        env.spawn(poll::run(Arc::clone(&common), Arc::clone(&cell))),
    ];
    let limits = options.limits(CONNECTIONS_MAX, CONNECTIONS_MAX / 4);
    let serving = listeners.into_iter().map(|(listener, ports)| {
        let common = Arc::clone(&common);
        let serve_connection = move |conn, _| serve(Arc::clone(&common), ports, conn);
        port::serve(env, listener, limits, "sentinel", serve_connection)
    });
    join_all(serving).await;
}

/// Passes each new writer to the topology. The nodes push these changes, so a switch of masters does not wait for the next poll.
async fn follow_writer(common: Arc<SharedState>, mut writer_location: watch::Receiver<WriterLocation>) {
    loop {
        let writer = writer_location.borrow_and_update().writer().cloned();
        common.update(|topology, now| topology.set_writer(writer.as_ref(), now));
        if writer_location.changed().await.is_err() {
            return;
        }
    }
}

async fn serve(common: Arc<SharedState>, ports: PortKind, mut conn: Box<dyn Conn>) -> io::Result<()> {
    let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
    // Another cell keeps an idle connection to this port, to notice when this process ends. That connection sends nothing, so a connection
    // counts as a client only after its first bytes.
    if conn.read_buf(&mut input).await? == 0 {
        return Ok(());
    }
    let mut session = Session::new(common.last_client_id.fetch_add(1, Ordering::Relaxed) + 1);
    let mut topology = common.topology.subscribe();
    common.connected.notify_one();
    // Some libraries give up when a Sentinel knows no such master, so a proxy that has just started lets its clients wait.
    let patience = DOWN_AFTER.saturating_sub(common.env.now().since(common.started));
    if !patience.is_zero() {
        let informed = async { topology.wait_for(|it| it.is_informed(ports)).await.is_ok() };
        let _may_know_no_master = common.env.timeout(patience, informed).await;
    }
    let mut published = topology.borrow_and_update().view(ports);
    loop {
        while let Some(command) = wire::take_command(&mut input).transpose() {
            let context = Context {
                name: &common.name,
                id: &common.id,
                view: &session.shown(topology.borrow().view(ports)),
                now: common.env.now(),
                started: common.started,
                clients: common.topology.receiver_count(),
            };
            if let Err(error) = command.and_then(|command| session.execute(&command, &context, &mut output)) {
                session.write(&Reply::Error(format!("ERR Protocol error: {error}")), &mut output);
                close_with(&common.env, &mut conn, &output).await;
                return Err(error);
            }
            if session.has_quit {
                close_with(&common.env, &mut conn, &output).await;
                return Ok(());
            }
        }
        conn.write_all(&output).await?;
        output.clear();
        tokio::select! {
            biased;
            Ok(()) = topology.changed() => {
                let view = topology.borrow_and_update().view(ports);
                let (old, new) = (session.shown(published.clone()), session.shown(view.clone()));
                for event in events::between(&common.name, &old, &new) {
                    session.publish(&event, &mut output);
                }
                // A new master's TLS address may arrive after the switch, so the view may have no master for a while. Keep the old view
                // until the address arrives. The `+switch-master` event names both the former master and the new one, and only the old view
                // has the former master.
                if view.master.is_some() {
                    published = view;
                }
            }
            read = conn.read_buf(&mut input) => if read? == 0 { return Ok(()) },
        }
    }
}

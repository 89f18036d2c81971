//! Starts the tasks that serve the proxy's ports, and lets the clients leave before the proxy stops.

use super::accept::client_limit::ClientLimit;
use super::accept::own_port::OwnPort;
use super::accept::{CellParts, Options, serve_cell};
use super::health::Health;
use super::keep::Keeper;
use super::metrics::MetricSources;
use super::ports::{Ports, serve_metrics};
use super::relay::watch::{CellWatch, follow_protection};
use super::replica::{Replica, ReplicaCell};
use super::sentinel;
use crate::cell::shard::ShardCell;
use crate::error::Error;
use crate::protocol::port_kind::PortKind;
use crate::session::Session;
use crate::takeover::Cell;
use redoubt_env::{Env, ServiceState, Task, planted};
use redoubt_types::limits::DRAIN_CLIENTS_MAX;
use std::sync::Arc;
use tokio::sync::watch;

/// The tasks that run beside the takeover. Dropping them closes every connection.
pub(crate) struct Serving {
    clients: Task<()>,
    replica: Option<Arc<Replica>>,
    draining: watch::Sender<bool>,
    _others: Vec<Task<()>>,
}

impl Serving {
    pub(crate) async fn start(
        mut ports: Ports,
        cell: &mut Cell,
        shard: Option<Arc<ShardCell>>,
        has_virtual_ip: bool,
        keeper: Option<Arc<Keeper>>,
    ) -> Result<Self, Error> {
        let (env, config) = (&cell.context.env, &cell.context.config);
        let context = || Arc::clone(&cell.context);
        let client_limit =
            ClientLimit::new(config.clients_max).with_reply_bytes_max(config.reply_bytes_max as usize);
        let options = Options {
            peer_port: ports.peer,
            ..Options::from(config)
        };
        let (draining, mut replica) = (watch::Sender::new(false), None);
        let (limit, stops) = (client_limit.clone(), draining.subscribe());
        // A proxy that stops takes all free slots itself.
        let reached_limit = Box::new(move || (limit.is_reached() && !*stops.borrow()).then(|| limit.taken()));
        let (tasks, status) = cell.start_reporting(ports.options.reloads.clone(), reached_limit);
        let mut tasks = Vec::from(tasks);
        let (client, location) = (cell.context.client.clone(), status.writer_location.clone());
        tasks.push(env.spawn(CellWatch::new(env.clone(), client, options.clone(), location).run()));
        if options.has_open_port {
            tasks.push(env.spawn(follow_protection(env.clone(), options.clone(), status.clone())));
        }
        if !ports.sentinel.is_empty() {
            let location = status.writer_location.clone();
            tasks.push(env.spawn(sentinel::run(
                context(),
                ports.sentinel,
                ports.options.clone(),
                location,
            )));
        }
        tasks.extend(
            shard
                .clone()
                .map(|shard| env.spawn(async move { shard.follow_map().await })),
        );

        let replica_cell = |links_max| {
            let cell = (context(), status.clone());
            ReplicaCell::new(
                cell,
                shard.clone(),
                options.clone(),
                client_limit.clone(),
                links_max,
            )
        };
        if let Some((listener, readers)) = ports.stale_reads {
            let (own_port, own_listener) = OwnPort::open();
            ports.clients.push((own_listener, PortKind::Plain));
            let cell = replica_cell(readers * config.links_per_reader()).with_stale_reads_port(own_port);
            let (replica, limits) = (
                replica.insert(Replica::start(cell)),
                ports.options.limits(readers, 0),
            );
            tasks.push(env.spawn(Arc::clone(replica).serve_port(listener, limits, draining.subscribe())));
        } else if shard.as_ref().is_some_and(|shard| !shard.forwards) {
            replica = Some(Replica::start(replica_cell(config.own_max)));
        }

        let sources = MetricSources {
            context: context(),
            status: status.clone(),
            client_limit: client_limit.clone(),
            sessions: Arc::clone(&cell.sessions),
            durations: cell.durations.clone(),
            keeper: keeper.clone(),
            replica: replica.as_ref().map(|replica| Arc::clone(&replica.cell)),
        };
        let health = Health {
            context: context(),
            cell_status: status.clone(),
            started: env.now(),
        };
        let routes = move |path, query| health.clone().respond(path, query);
        tasks.extend(serve_metrics(env, config, ports.options, move || sources.page(), routes).await?);
        let parts = CellParts {
            replica: replica.clone().filter(|_| shard.is_some()),
            shard,
            has_virtual_ip,
            keeper,
            server: Some(status.server.clone()),
        };
        let clients = env.spawn(serve_cell(
            ports.clients,
            (status.serving.clone(), status.writer_location),
            options,
            client_limit,
            env.clone(),
            draining.subscribe(),
            parts,
        ));
        tasks.push(env.spawn(report_service_status(env.clone(), status.serving)));
        Ok(Serving {
            clients,
            replica,
            draining,
            _others: tasks,
        })
    }

    /// Accepts no more clients, and waits until the connected ones have their replies and have left.
    pub(crate) async fn drain(&mut self, env: &Env) {
        if planted::on("stop_without_drain") {
            return;
        }
        self.draining.send_replace(true);
        let all_left = async {
            (&mut self.clients).await;
            if let Some(replica) = &self.replica {
                replica.wait_until_empty().await;
            }
        };
        if env.timeout(DRAIN_CLIENTS_MAX, all_left).await.is_err() {
            tracing::warn!(
                "some clients still wait for replies after {DRAIN_CLIENTS_MAX:?}: the proxy closes them, and stops"
            );
        }
    }
}

/// Reports to the service manager whether this cell serves, whenever that changes.
async fn report_service_status(env: Env, mut serving: watch::Receiver<Option<Arc<Session>>>) {
    loop {
        let epoch = serving.borrow_and_update().as_ref().map(|session| session.epoch);
        let status = epoch.map_or("stands by".to_owned(), |epoch| {
            format!("serves under epoch {epoch}")
        });
        env.notify_service_manager(ServiceState::Doing(&status));
        if serving.changed().await.is_err() {
            return;
        }
    }
}

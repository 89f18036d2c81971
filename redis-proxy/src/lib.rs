//! The proxy is the RESP endpoint in front of the master. It captures the master's effects and appends them to the journal. It holds every
//! reply until the journal has committed what the reply depends on.
//!
//! [`run_with`] starts a proxy with its [`Arguments`].
//!
//! The proxy has five floors, and each imports only those below it:
//!
//! | floor | job |
//! |---|---|
//! | `serve` | Talks to clients |
//! | [`takeover`] | Changes the cell's role |
//! | `cell` | Knows the server, the writer, the slots and the users |
//! | [`session`] | Keeps the guarantee: captures and appends effects, and holds replies |
//! | `protocol` | Knows commands and replies, and is pure |

mod serve;

pub mod takeover;

mod cell;

pub mod session;

mod protocol;

mod error;

mod compat;
pub use cell::configuration;
pub use cell::settings::server::command as setting_command;
pub use compat::*;
pub use error::Error;
pub use session::{config, upstream};
pub use takeover::adopt;

#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[cfg(test)]
mod test_support;

use cell::peer_tls::PeerPort;
use cell::shard::ShardCell;
use protocol::port_kind::PortKind;
use redoubt_client::{Client, ClientConfig};
use redoubt_env::net::BoxFuture;
use redoubt_env::net::tls::{TlsNet, TlsServer};
use redoubt_env::{Env, ServiceState, Task, planted};
use redoubt_metrics::MetricsPort;
use redoubt_security::Reloads;
use redoubt_security::limits::{Limited, PortOptions, Protocol};
use redoubt_types::limits::DRAIN_CLIENTS_MAX;
use serve::accept::client_limit::ClientLimit;
use serve::accept::own_port::OwnPort;
use serve::accept::{CellParts, Options};
use serve::health::Health;
use serve::metrics::MetricSources;
use serve::reader_ports::ReaderPorts;
use serve::replica::{Replica, ReplicaCell};
use serve::sentinel;
use session::Session;
use session::config::{Arguments, ShardStandby, TakeoverPolicy};
use std::sync::Arc;
use takeover::Cell;
use tokio::sync::watch;

/// Runs a proxy until `stop` is ready, and then shuts the proxy down in order. During the shutdown, the proxy accepts no new clients,
/// answers and closes the connected ones, commits the captured bytes, and releases the lease. Dropping the future acts as a crash. The
/// proxy registers its credentials in `reloads`, so that they can be read again while it runs.
///
/// The future is boxed. Otherwise the compiler would compile the whole proxy again in the program that polls the future.
///
/// # Errors
/// When the proxy can't start: see [`Error`]. Once the proxy has started, it retries after every failure.
pub fn run_with(
    arguments: Arguments,
    env: Env,
    stop: BoxFuture<'static, ()>,
    reloads: Reloads,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(run_until(arguments, env, stop, reloads))
}

async fn run_until(
    Arguments {
        mut config,
        zone,
        shard_bus,
        shard_standby,
        takeover,
        wait_for_adoption,
        has_virtual_ip,
    }: Arguments,
    env: Env,
    stop: BoxFuture<'static, ()>,
    reloads: Reloads,
) -> Result<(), Error> {
    let env = env.with_threads("clients", config.threads()).await;
    let env = env.map_err(|e| Error::Config(format!("--threads: can't start a thread for clients: {e}")))?;
    let tls = config.tls(&env).map_err(Error::Config)?;
    let upstream_net = config.upstream_net(&env).map_err(Error::Config)?;
    let upstream = config
        .upstream(&env, upstream_net.clone())
        .map_err(Error::Config)?;
    let peer_port = config.peer_listen.as_ref();
    let peer_port = peer_port
        .map(|at| PeerPort::new(&env, at, &config.cluster_tls, config.journal.clone()))
        .transpose();
    let peer_port = peer_port.map_err(|e| Error::Config(format!("--peer-listen: {e}")))?;
    let listeners = serve::accept::listeners::open_ports(&config, tls.as_ref(), peer_port.as_ref(), &env)
        .await
        .map_err(|(address, source)| Error::Listen { address, source })?;
    let readers = ReaderPorts::open(&env, &config, tls.as_ref()).await?;
    register_certificates(&reloads, tls, upstream_net, peer_port.clone());
    if let Some(login) = upstream
        .login()
        .filter(|_| config.upstream_password_file.is_some())
    {
        let (login, env) = (login.clone(), env.clone());
        reloads.add("the contents of --upstream-password-file", move || {
            login.read_again(&env)
        });
    }
    let ports = PortOptions {
        connection_rate_max: config.connection_rate_max,
        reloads,
    };
    // Limit only the connection rate here. `ClientLimit` limits the number of clients.
    let limited = |listener| {
        Limited::wrap(
            &env,
            listener,
            "client",
            Protocol::Resp,
            ports.limits(usize::MAX, 0),
        )
    };
    let mut listeners = Vec::from_iter(
        listeners
            .into_iter()
            .map(|(listener, kind)| (limited(listener), kind)),
    );
    let address = listeners
        .first()
        .map(|(listener, _)| listener.local_addr())
        .unwrap_or_default();
    tracing::info!(
        upstream = upstream.address(),
        user = upstream.own_user(),
        replay = config.replay,
        threads = env.threads(),
        "the proxy has started, and is connecting to its server"
    );
    let port = address.rsplit(':').next();
    let port = port.and_then(|port| port.parse().ok()).unwrap_or(0);
    let (serving, current_session) = watch::channel(None);
    let client_limit =
        ClientLimit::new(config.clients_max).with_reply_bytes_max(config.reply_bytes_max as usize);
    let sessions = Arc::default();
    let nodes = ClientConfig {
        endpoints: config.endpoints.clone(),
        journal: config.journal.clone(),
        cluster: config
            .cluster
            .filter(|_| !planted::on("h26_proxy_ignores_its_cluster")),
    };
    let mut journal = Client::new(env.clone(), nodes).in_zone(zone);
    let stale_readers = readers.stale_reads.is_some().then(|| config.take_stale_readers());
    let reads_are_current = stale_readers.is_some() && config.stale_reads_max_ms == 0;
    let links_max = match stale_readers {
        // Each such reader may also need a connection to the master.
        Some(readers) if reads_are_current => {
            config.own_max -= readers;
            2 * readers
        }
        Some(readers) => readers,
        None => config.own_max,
    };
    let options = Options {
        peer_port,
        ..Options::from(&config)
    };
    let reached_at = config.reached_at(&address);
    config
        .check_tls_sentinel(reached_at.as_deref())
        .map_err(Error::Config)?;
    let (mut shard, forwards) = (None, shard_standby == ShardStandby::Forward);
    if let Some(bus) = shard_bus {
        journal = journal.as_shard_writer();
        let (reached_at, peer_port) = (reached_at.as_deref(), options.peer_port.clone());
        shard = Some(ShardCell::open(&env, &config, bus, &journal, reached_at, peer_port, forwards).await?);
    }
    if reached_at.is_none() {
        tracing::warn!(
            "other cells can't forward clients to this cell: set --advertise to an address that other hosts reach"
        );
    }
    let metrics = config.metrics.clone().map(|address| MetricsPort {
        address,
        token_file: config.metrics_token_file.clone(),
        ports: ports.clone(),
    });
    let cell = Cell::new(
        env.clone(),
        config,
        journal,
        upstream,
        (port, reached_at),
        serving,
        Arc::clone(&sessions),
    )
    .with_shard(shard.clone())
    .with_read_replica(takeover == TakeoverPolicy::Never)
    .with_adoption_awaited(wait_for_adoption);
    let context = || Arc::clone(&cell.context);
    let limit = client_limit.clone();
    let reached_limit = Box::new(move || limit.is_reached().then(|| limit.taken()));
    let (_reporting, cell_status) = cell.start_reporting(ports.reloads.clone(), reached_limit);
    let _sentinel = (!readers.sentinel.is_empty()).then(|| {
        let location = cell_status.writer_location.clone();
        let sentinel = sentinel::run(context(), readers.sentinel, ports.clone(), location);
        env.spawn(sentinel)
    });
    let _slot_map = shard
        .clone()
        .map(|shard| env.spawn(async move { shard.follow_map().await }));
    let (drain, draining) = watch::channel(false);
    let replica = (stale_readers.is_some() || (shard.is_some() && !forwards)).then(|| {
        let (cell, limit) = ((context(), cell_status.clone()), client_limit.clone());
        let replica = ReplicaCell::new(cell, shard.clone(), options.clone(), limit, links_max);
        Replica::start(match stale_readers {
            Some(_) => {
                let (own_port, listener) = OwnPort::open();
                listeners.push((listener, PortKind::Plain));
                replica.with_stale_reads_port(own_port)
            }
            None => replica,
        })
    });
    let _stale_reads = readers
        .stale_reads
        .zip(replica.clone())
        .map(|(listener, replica)| {
            let limits = ports.limits(stale_readers.unwrap_or_default(), 0);
            env.spawn(replica.serve_port(listener, limits, draining.clone()))
        });
    let health = Health {
        context: context(),
        cell_status: cell_status.clone(),
        started: env.now(),
    };
    let sources = MetricSources {
        context: context(),
        status: cell_status.clone(),
        client_limit: client_limit.clone(),
        sessions,
        durations: cell.durations.clone(),
        replica: replica.as_ref().map(|replica| Arc::clone(&replica.cell)),
    };
    let _metrics = match &metrics {
        None => None,
        Some(port) => Some(serve_metrics(&env, port, sources, health).await?),
    };
    let readers_left = replica.clone();
    let parts = CellParts {
        replica: replica.filter(|_| shard.is_some()),
        shard,
        has_virtual_ip,
    };
    let mut clients = env.spawn(serve::accept::serve_cell(
        listeners,
        (current_session, cell_status.writer_location),
        options,
        client_limit,
        env.clone(),
        draining,
        parts,
    ));
    let _status_task = env.spawn(report_service_status(env.clone(), cell_status.serving));
    env.notify_service_manager(ServiceState::Ready);
    let drained = async {
        stop.await;
        env.notify_service_manager(ServiceState::Stopping);
        if planted::on("stop_without_drain") {
            return;
        }
        drain.send_replace(true);
        // The cell keeps running during this wait, because the clients get their last replies only after the journal has committed the
        // effects.
        let all_left = async {
            (&mut clients).await;
            if let Some(replica) = readers_left {
                replica.wait_until_empty().await;
            }
        };
        if env.timeout(DRAIN_CLIENTS_MAX, all_left).await.is_err() {
            tracing::warn!(
                "some clients still wait for replies after {DRAIN_CLIENTS_MAX:?}: the proxy closes them, and stops"
            );
        }
    };
    cell.run(drained).await;
    drop(clients);
    Ok(())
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

async fn serve_metrics(
    env: &Env,
    port: &MetricsPort,
    sources: MetricSources,
    health: Health,
) -> Result<Task<()>, Error> {
    let page = move || std::future::ready(sources.page());
    let health_routes = move |path, query| health.clone().respond(path, query);
    let serving = redoubt_metrics::serve_with(env, port.clone(), page, health_routes).await;
    serving.map_err(|source| Error::listen(&port.address, source))
}

/// Makes SIGHUP reload the certificates.
fn register_certificates(
    reloads: &Reloads,
    tls: Option<TlsServer>,
    upstream: Option<TlsNet>,
    peers: Option<PeerPort>,
) {
    if let Some(PeerPort { server, net, .. }) = peers {
        reloads.add("the certificates of --peer-listen", move || {
            server.read_again().and_then(|()| net.read_again())
        });
    }
    if let Some(tls) = tls {
        reloads.add_certificates("the TLS port's certificates", tls.certificates());
    }
    if let Some(net) = upstream {
        reloads.add_certificates(
            "the certificates for connections to the server",
            net.certificates(),
        );
    }
}

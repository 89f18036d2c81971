//! This module runs a node and serves its gRPC port.
//!
//! `port` accepts a connection, `authorize` checks each request, and `route/` passes it to its journal's copy in [`crate::host`]. The
//! services of that copy (`journal`, `appends`, `lease`, `base` and `cluster`) convert requests to the crate's types, and results to
//! responses. `audit` records the requests of admins. `metrics` and `readiness` serve the metrics port.

mod appends;
mod audit;
mod authorize;
mod base;
mod cluster;
mod connection;
mod connection_limits;
mod health;
mod journal;
mod lease;
mod meter;
mod metrics;
mod movable;
mod own_certificate;
mod port;
mod readiness;
mod reflection;
mod request;
mod responses;
mod route;
mod watch_writer;

pub use crate::causes::with_causes;
pub use crate::limits::ConnectionLimits;

use crate::config::{CopyConfig, NodeConfig, NodeError};
use crate::host::copies::CopyTasks;
use crate::host::{
    CopyState, Host, appeals, heartbeats, lifecycle, links, other_cluster, place_leaders, poll_copies,
    sync_members,
};
use crate::mirror::remote::Remote;
use futures_util::future::maybe_done;
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, ServiceState, Task};
use redoubt_metrics::MetricsPort;
use route::Router;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// How long a node waits for its named journals before it reports that it is ready.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a node until `stop` resolves or the node can't continue. Dropping the future stops the node as a crash would.
///
/// Both `stop` and the returned future are boxed. Otherwise each program that polls the returned future would compile the whole node again.
///
/// # Errors
/// When the node can't start, or must end. After a disk failure, the node can't continue in this process.
pub fn start(
    env: Env,
    config: NodeConfig,
    stop: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), NodeError>> {
    Box::pin(async move {
        let count = config.threads + usize::from(config.threads > 1);
        let env = env.with_threads("journal", count).await;
        let env =
            env.map_err(|e| NodeError::Server(format!("can't start a thread, so lower --threads: {e}")))?;
        let threads = env.thread_guard();
        let result = run_until(env, config, stop).await;
        threads.end().await;
        result
    })
}

async fn run_until(env: Env, config: NodeConfig, stop: BoxFuture<'static, ()>) -> Result<(), NodeError> {
    let listen = config.listen.clone().unwrap_or_else(|| config.address.clone());
    let env = config.tls.reloadable_towards_nodes(&env, &config.ports.reloads);
    let env = env.map_err(NodeError::Tls)?;
    let remote = Remote {
        env: config
            .remote_tls
            .reloadable_towards_nodes(&env, &config.ports.reloads)
            .map_err(NodeError::Tls)?,
        endpoints: config.remote_endpoints.clone(),
    };
    let host = Host::new(env, config.clone(), remote);
    let router = Router::new(host.clone());
    let _metrics = match &config.metrics {
        None => None,
        Some(place) => Some(serve_metrics(&host, place.clone()).await?),
    };
    host.env
        .notify_service_manager(ServiceState::Doing("opening the log"));
    let mut copies = CopyTasks::new(host.clone());
    let copy_config = CopyConfig {
        env: host.default.env.clone(),
        config,
        named: None,
        disk_needs: host.disk_needs.clone(),
    };
    let stop = async {
        stop.await;
        host.env.notify_service_manager(ServiceState::Stopping);
        heartbeats::hand_over_all(&host).await;
    };
    let mut default = pin!(maybe_done(lifecycle::run(&host, &host.default, copy_config)));
    let served = tokio::select! {
        biased; // Check `stop` first, so that a requested stop takes priority over a simultaneous error from `serve`.
        () = stop => Ok(()),
        () = &mut default => Ok(()),
        served = serve(&router, listen, &mut copies) => served,
    };
    host.default.stop();
    tokio::join!(&mut default, copies.stop());
    default.take_output().unwrap_or(Ok(())).and(served)
}

/// Runs all tasks of the process, except the task that runs this node's copy of the journal `default`.
async fn serve(router: &Router, listen: String, copies: &mut CopyTasks) -> Result<(), NodeError> {
    let host = &router.host;
    let mut states = host.default.state.subscribe();
    // After the first attempt to open `default`, the directory is known to belong to this node, and no other process holds it.
    host.default.wait_for_first_open().await;
    copies.find_copies();
    if host.named().is_empty() {
        // Don't listen until `default` has finished opening. Otherwise peers would connect and wait for an answer, instead of trying
        // another node.
        while matches!(
            *states.borrow_and_update(),
            CopyState::Opening | CopyState::WaitingForSpace
        ) {
            report_state(host);
            drop(states.changed().await);
        }
    }
    let listener = port::listen(host, listen).await?;
    own_certificate::check(host);
    let reporting = async {
        // A rolling restart stops the next node once this node reports that it is ready. So wait for the named journals first.
        let opened = async {
            for handle in host.named() {
                handle.wait_for_first_open().await;
            }
        };
        let _in_time = host.env.timeout(OPEN_TIMEOUT, opened).await;
        loop {
            states.mark_unchanged();
            report_state(host);
            drop(states.changed().await);
        }
    };
    let (env, own_host) = (&host.env, host.clone());
    let _heartbeats = env.spawn(async move { heartbeats::run(&own_host).await });
    let own_host = host.clone();
    let members = async move { tokio::join!(poll_copies::run(&own_host), sync_members::run(&own_host)) };
    let _members = env.spawn(members);
    let own_host = host.clone();
    let _placement = env.spawn(async move { place_leaders::run(&own_host).await });
    let own_host = host.clone();
    let _other_cluster = env.spawn(async move { other_cluster::run(&own_host).await });
    let own_host = host.clone();
    let _links = env.spawn(async move { tokio::join!(appeals::run(&own_host), links::run(&own_host)) });
    tokio::select! {
        biased; // only one of them ends
        never = reporting => never,
        never = copies.follow_catalog() => never,
        served = port::serve(router, listener) => served.map_err(|e| NodeError::Server(e.to_string())),
    }
}

/// Reports the state of `default` to the log and the service manager.
fn report_state(host: &Host) {
    let NodeConfig { name, address, .. } = &host.config;
    let status_text = match &*host.default.state.borrow() {
        CopyState::Open(open) => {
            let id = open.copy.identity().node;
            tracing::info!(name, %id, address, "listening");
            host.env.notify_service_manager(ServiceState::Ready);
            &format!("listening at {address}")
        }
        CopyState::Repairing(_) => "repairing the log with records from other nodes",
        CopyState::WaitingForSpace => "waiting for free disk space",
        CopyState::Reverted => {
            // The node must stay up, so that the verdict can name the cause.
            host.env.notify_service_manager(ServiceState::Ready);
            "closed, because its disk was reverted: run `redoubt health`"
        }
        CopyState::Opening | CopyState::Failed(_) => "opening the log",
    };
    host.env.notify_service_manager(ServiceState::Doing(status_text));
}

async fn serve_metrics(host: &Arc<Host>, place: MetricsPort) -> Result<Task<()>, NodeError> {
    let (address, page_host) = (place.address.clone(), host.clone());
    let readiness = readiness::Readiness::new(host.clone());
    let page = move || metrics::page(page_host.clone());
    let ready = move |path, query| readiness.clone().respond(path, query);
    let serving = redoubt_metrics::serve_with(&host.env, place, page, ready).await;
    serving.map_err(|source| NodeError::Listen { address, source })
}

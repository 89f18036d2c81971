//! Starts fronts, which are proxies without a server.

use super::service::Service;
use super::{Cluster, Journal, PROXY_PORT};
use clap::Parser;
use redoubt_env::Env;
use redoubt_resp_client::Connection;
use std::time::Duration;

/// Starts a front for `journal` on a new host.
pub(crate) fn add(cluster: &'static Cluster, journal: &'static Journal) -> &'static Service {
    let (host, name) = cluster.new_host("front");
    cluster.add_service(name, host, move |launch| {
        let args = format!(
            "redoubt-proxy --front --listen {}:{PROXY_PORT} --endpoints {} --journal {} --cluster {} --threads {} --clients-per-thread 1",
            host.ip(),
            launch.endpoints(journal).join(","),
            journal.name,
            journal.public_id(),
            cluster.setup.threads,
        );
        let arguments = redoubt_proxy::config::Arguments::parse_from(args.split(' '));
        let front = redoubt_proxy::run_with(arguments, launch.env, launch.stop, Default::default());
        Box::pin(async { front.await.map_err(|error| error.to_string()) })
    })
}

/// Connects to a front, or to a cell's proxy.
pub(crate) async fn connect(env: &Env, proxy: &Service) -> Option<Connection> {
    let address = format!("{}:{PROXY_PORT}", proxy.host.ip());
    let connected = env.timeout(Duration::from_millis(500), env.net().connect(&address));
    Some(Connection::new(connected.await.ok()?.ok()?, 4096))
}

//! Starts fronts, which are proxies without a server, and the clients that use them while the faults go on.

use super::news::News;
use super::service::Service;
use super::{Cluster, Journal, PROXY_PORT, clients, leak};
use crate::machine::random;
use crate::simulation::fail;
use clap::Parser;
use redoubt_env::Env;
use redoubt_resp_client::Connection;
use redoubt_types::limits::RELEASE_DEADLINE;
use std::time::Duration;

/// A command may wait for one deadline until a cell serves, and for another one at that cell.
const WAIT_MAX: Duration = RELEASE_DEADLINE
    .saturating_mul(2)
    .saturating_add(Duration::from_secs(3));
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// Starts a front with a publisher that never gives up. A subscriber listens at the front and at each cell.
pub(super) fn add_with_clients(cluster: &'static Cluster, journal: &'static Journal) -> &'static Service {
    let front = add(cluster, journal);
    let news = leak(News::new(&front.name));
    clients::start(cluster, "publisher", |env| async move {
        loop {
            let mut connection = connect(&env, front).await;
            while let Some(open) = &mut connection {
                let Ok(published) = env.timeout(WAIT_MAX, news.publish(open)).await else {
                    fail(&format!("a front neither answers nor closes: {}", front.name));
                };
                connection.take_if(|_| published.is_none());
                env.sleep(random::draw(("news", &front.name), |it| it.millis(4..=255)))
                    .await;
            }
            env.sleep(RECONNECT_PAUSE).await;
        }
    });
    for proxy in journal.cells.get().iter().map(|cell| cell.proxy).chain([front]) {
        clients::start(cluster, "subscriber", |env| async move {
            loop {
                // A fault may have started another program at a cell's address.
                let has_stranger = || journal.cells.get().iter().any(|cell| cell.strangers.get() > 0);
                if let Some(connection) = connect(&env, proxy).await.filter(|_| !has_stranger()) {
                    news.listen(&env, connection, || (), || false).await;
                }
                env.sleep(RECONNECT_PAUSE).await;
            }
        });
    }
    front
}

/// Returns all fronts.
pub(crate) fn all(cluster: &Cluster) -> impl Iterator<Item = &'static Service> {
    cluster
        .services
        .get()
        .into_iter()
        .filter(|it| it.name.starts_with("front"))
}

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
        let config = redoubt_proxy::config::Config::parse_from(args.split(' '));
        let front = redoubt_proxy::run(config, launch.env, launch.stop, Default::default());
        Box::pin(async { front.await.map_err(|error| error.to_string()) })
    })
}

/// Connects to a front, or to a cell's proxy.
pub(crate) async fn connect(env: &Env, proxy: &Service) -> Option<Connection> {
    let address = format!("{}:{PROXY_PORT}", proxy.host.ip());
    let connected = env.timeout(Duration::from_millis(500), env.net().connect(&address));
    Some(Connection::new(connected.await.ok()?.ok()?, 4096))
}

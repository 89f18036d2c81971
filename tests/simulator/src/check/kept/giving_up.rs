//! Runs a client that closes its connection when a write takes too long, and retries on a new one. No later master may run such a write.

use crate::check::facts;
use crate::check::planned::serving_cell;
use crate::cluster::readers::{UNUSED, take_servers};
use crate::cluster::service::Service;
use crate::cluster::{Cluster, Journal, Shared, front};
use crate::machine::random;
use crate::simulation::fail;
use std::time::Duration;

/// Writes at `proxy` until `is_over`.
pub(super) async fn check(cluster: &Cluster, journal: &Journal, proxy: &Service, is_over: &Shared<bool>) {
    let (env, mut random) = (&cluster.env, random::sequence(("giving up", &proxy.name)));
    let (grant, first) = (
        facts::newest_grant(journal.id),
        serving_cell(journal).expect("a cell serves"),
    );
    // The proxy sees a close within this time.
    let close_time = 100 * cluster.setup.latency + Duration::from_millis(5);
    let (mut connection, mut abandoned) = (None, Vec::new());
    while !is_over.get() {
        env.sleep(random.millis(8..=63)).await;
        if connection.is_none() {
            connection = front::connect(env, proxy).await;
        }
        let Some(open) = &mut connection else { continue };
        // This write changes nothing, so only a master runs it.
        let key = format!("{UNUSED}{}", random.next());
        if !matches!(
            env.timeout(random.millis(8..=511), open.call(&["DEL", &key]))
                .await,
            Ok(Ok(_))
        ) {
            connection = None;
            env.sleep(close_time).await;
            abandoned.extend((facts::newest_grant(journal.id) == grant).then_some(key));
        }
    }
    let mut servers = abandoned
        .iter()
        .flat_map(|key| take_servers(key).unwrap_or_default());
    if let Some(server) = servers.find(|name| *name != first.server.name) {
        fail(&format!(
            "an abandoned write runs: {} has sent it to {server}",
            proxy.name
        ));
    }
}

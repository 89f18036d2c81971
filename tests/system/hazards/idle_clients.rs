//! Tests H30 with real processes. When another cell may have taken over, the proxy disconnects the clients that send no commands and only
//! wait for data.

use crate::proxy::caches::caching_client;
use redoubt_tests::{
    DevCluster, Options, PausePoint, RawClient, config_set, eventually, info_field, take_over_and_write,
};
use rustix::process::Signal;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);

/// Returns a caching client, a subscriber, a blocked client and an ordinary client.
async fn clients(cluster: &DevCluster) -> [RawClient; 4] {
    let (port, mut master) = (cluster.port("proxy-1"), cluster.connect("master-1").await);
    // Turn off the master's pings, because appending a PING to the journal would renew the lease.
    config_set(&mut master, "repl-ping-replica-period", "3600").await;
    let (mut subscriber, mut blocked, mut ordinary) = tokio::join!(
        RawClient::connect(port),
        RawClient::connect(port),
        RawClient::connect(port)
    );
    subscriber.subscribe("c", SOON).await;
    ordinary.exchange(&[b"SELECT", b"1"], "+OK\r\n", SOON).await;
    blocked.send(&[b"BLPOP", b"list", b"0"]).await;
    eventually("a blocked client", SOON, || async {
        let count = info_field(&mut master.clone(), "clients", "blocked_clients").await;
        (count == "1").then_some(()).ok_or(count)
    })
    .await;
    [caching_client(port, "k").await, subscriber, blocked, ordinary]
}

#[tokio::test]
async fn h30_a_cell_without_nodes_closes_caching_subscribed_and_blocked_clients() {
    let cluster = DevCluster::start(Options::default().replicas(0)).await;
    let [mut cache, mut subscriber, mut blocked, mut ordinary] = clients(&cluster).await;

    cluster.signal_nodes(Signal::STOP);
    cache.assert_closed_without_data(SOON, "a caching client").await;
    subscriber.assert_closed_without_data(SOON, "a subscriber").await;
    blocked.assert_closed_without_data(SOON, "a blocked client").await;

    let mut late = RawClient::connect(cluster.port("proxy-1")).await;
    late.send(&[b"CLIENT", b"TRACKING", b"ON"]).await;
    late.assert_silent(Duration::from_secs(1), "it has cached nothing, so it waits")
        .await;
    cluster.signal_nodes(Signal::CONT);
    late.expect("+OK\r\n", SOON).await;
    ordinary.exchange(&[b"PING"], "+PONG\r\n", SOON).await;
}

#[tokio::test]
async fn h30_a_lapse_closes_only_caching_clients_while_the_nodes_name_this_epoch() {
    let renewals = PausePoint::new("pause_before_renewal");
    let options = Options::default()
        .replicas(0)
        .bugs(renewals.planted())
        .arg("proxy", "--lease-ms=3000");
    let cluster = DevCluster::start(options).await;
    let [mut cache, mut subscriber, mut blocked, _] = clients(&cluster).await;
    renewals.hold();
    cache.assert_closed_without_data(SOON, "a caching client").await;
    let silence = Duration::from_millis(200);
    subscriber.assert_silent(silence, "nobody has taken over").await;
    blocked.assert_silent(silence, "nobody has taken over").await;

    take_over_and_write(&cluster.journal(), b"k", b"new").await;
    subscriber.assert_closed_without_data(SOON, "a subscriber").await;
    blocked.assert_closed_without_data(SOON, "a blocked client").await;
}

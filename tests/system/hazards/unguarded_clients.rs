//! Tests H27 with real processes. A client that is connected directly to a standby server must not stay connected when that server becomes
//! the master. Such a client would bypass the proxy, so it could get replies before the writes behind them are committed.

use crate::support::LONG_LEASE;
use redoubt_tests::{DevCluster, Options, RawClient, connect, eventually, try_query};
use std::collections::BTreeMap;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

#[tokio::test]
async fn h27_sentinel_names_only_stale_reads_ports_and_promotion_closes_direct_clients() {
    let cluster = DevCluster::start(Options::default().cells(2).flags("proxy", LONG_LEASE)).await;
    let journal = cluster.journal();
    let serving = journal.describe(SOON).await.unwrap().writer.holder_name;
    let standby = if serving == "proxy-1" {
        "proxy-2"
    } else {
        "proxy-1"
    };
    let (sentinel, stale) = (cluster.port(standby) + 3, cluster.port(standby) + 4);

    let announced = eventually("a replica", SOON, || async {
        let mut ask = redis::cmd("SENTINEL");
        ask.arg("replicas").arg("mymaster");
        let replicas: Vec<BTreeMap<String, String>> =
            ask.query_async(&mut connect(sentinel).await).await.unwrap();
        let ports: Vec<_> = replicas.iter().map(|replica| replica["port"].clone()).collect();
        (!ports.is_empty()).then_some(ports).ok_or("none is listed")
    })
    .await;
    assert_eq!(announced, [stale.to_string()]);
    let role: Vec<redis::Value> = eventually("an answer to ROLE", SOON, || async {
        try_query(&mut connect(stale).await, "ROLE").await
    })
    .await;
    assert_eq!(role[0], redis::Value::BulkString(b"slave".to_vec()));
    let mut forger = RawClient::connect(stale).await;
    forger.send(&[b"x\r\n+OK"]).await;
    forger.expect_prefix("-ERR unknown command 'x  +OK'", SOON).await;

    let server = cluster.port(&standby.replace("proxy", "master"));
    let (mut reader, mut subscriber) = (RawClient::connect(server).await, RawClient::connect(server).await);
    reader.exchange(&[b"PING"], "+PONG\r\n", SOON).await;
    subscriber.subscribe("c", SOON).await;
    eventually("a handover", SOON, || journal.hand_over(Some(standby), SOON)).await;
    reader
        .assert_closed_without_data(SOON, "a client of the promoted server")
        .await;
    subscriber
        .assert_closed_without_data(SOON, "a subscriber of the promoted server")
        .await;
}

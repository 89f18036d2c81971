//! Applications that find their master through Sentinel work unchanged with two cells, no matter which cell serves.

mod compare;
mod libraries;
mod ports;
mod resp_client;
mod site;
mod stock;

use redis::sentinel::Sentinel;
use redoubt_tests::{DevCluster, Options, RawClient, ensure, eventually};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the cells' Sentinel ports. Each is the client port plus 3.
fn ports(cluster: &DevCluster) -> [u16; 2] {
    ["proxy-1", "proxy-2"].map(|proxy| cluster.port(proxy) + 3)
}

async fn two_cells() -> DevCluster {
    DevCluster::start(Options::default().cells(2)).await
}

/// Hands over to the other cell.
async fn hand_over(cluster: &DevCluster) {
    let endpoints = cluster.endpoints().join(",");
    eventually("a handover", TIMEOUT, || async {
        let (code, out, err) = cluster.redoubt(&["failover", "--endpoints", &endpoints]).await;
        ensure(code == 0, format!("{out}{err}"))
    })
    .await;
}

#[tokio::test]
async fn rusts_sentinel_client_finds_the_cell_that_serves() {
    let mut cluster = two_cells().await;
    let mut subscriber = RawClient::connect(cluster.port("proxy-1") + 3).await;
    subscriber.send(&[b"SUBSCRIBE", b"+switch-master"]).await;
    assert!(subscriber.read(TIMEOUT).await.unwrap().ends_with(b":1\r\n"));
    let nodes = ports(&cluster).map(|port| format!("redis://127.0.0.1:{port}/"));
    let mut sentinel = Sentinel::build(nodes.to_vec()).unwrap();
    for _ in 0..2 {
        eventually(
            "a write through the master that the sentinels name",
            TIMEOUT,
            || {
                let mut sentinel = Sentinel::build(nodes.to_vec()).unwrap();
                async move {
                    let master = sentinel
                        .async_master_for("mymaster", None)
                        .await
                        .map_err(|e| e.to_string())?;
                    let mut conn = redoubt_tests::connect_client(&master)
                        .await
                        .map_err(|e| e.to_string())?;
                    let mut count = redis::cmd("INCR");
                    count.arg("sentinel:rust");
                    count
                        .query_async::<i64>(&mut conn)
                        .await
                        .map_err(|e| e.to_string())
                }
            },
        )
        .await;
        hand_over(&cluster).await;
    }
    // The subscriber was notified of the switch.
    let notification = String::from_utf8(subscriber.read(TIMEOUT).await.unwrap()).unwrap();
    let [first, second] = ["proxy-1", "proxy-2"].map(|proxy| format!("127.0.0.1 {}", cluster.port(proxy)));
    let changes = [
        format!("mymaster {first} {second}"),
        format!("mymaster {second} {first}"),
    ];
    assert!(
        changes.iter().any(|change| notification.contains(change)),
        "{notification}"
    );
    // The replicas need a moment to follow the new master's history.
    let until = Instant::now() + TIMEOUT;
    let replica = loop {
        match sentinel.async_replica_for("mymaster", None).await {
            Ok(replica) => break replica,
            Err(e) if Instant::now() > until => panic!("{e}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    let address = replica.get_connection_info().addr().to_string();
    assert!(address.starts_with("127.0.0.1:"), "{address}");
    cluster.down().await;
}

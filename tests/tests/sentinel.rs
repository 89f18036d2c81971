//! Applications that find their master through Sentinel work unchanged, whichever of two cells serves. The tests use clients in three
//! languages.

use redis::sentinel::Sentinel;
use redoubt_tests::{ClientProgram, DevCluster, Options, Raw, eventually};
use std::time::{Duration, Instant};

const SILENCE: Duration = Duration::from_secs(60);

/// Returns the cells' Sentinel ports. Each is the client port plus 3.
fn ports(cluster: &DevCluster) -> [u16; 2] {
    ["proxy-1", "proxy-2"].map(|proxy| cluster.port(proxy) + 3)
}

async fn two_cells() -> DevCluster {
    DevCluster::start(Options {
        cells: 2,
        ..Options::default()
    })
    .await
}

/// Hands over to the other cell.
async fn hand_over(cluster: &DevCluster) {
    let endpoints = cluster.endpoints().join(",");
    eventually("a handover", SILENCE, || async {
        let (code, out, err) = cluster.redoubt(&["failover", "--endpoints", &endpoints]).await;
        match code {
            0 => Ok(()),
            _ => Err(format!("{out}{err}")),
        }
    })
    .await;
}

/// Kills the serving cell's server, proxy and replay at once.
async fn kill_cell(cluster: &DevCluster) {
    let writer = cluster.journal().describe(SILENCE).await.unwrap().writer;
    let cell = writer.holder_name.trim_start_matches("proxy-").to_owned();
    let names = ["master", "proxy", "replay"].map(|kind| format!("{kind}-{cell}"));
    cluster.kill_all(&names.each_ref().map(String::as_str)).await;
}

#[tokio::test]
async fn clients_of_sentinel_find_the_cell_that_serves() {
    let mut cluster = two_cells().await;
    let [first, second] = ports(&cluster).map(|port| port.to_string());
    for program in ["sentinel_redis_py.py", "sentinel_ioredis.cjs"] {
        let mut client = ClientProgram::start(program, &[&first, &second]);
        client.until("counting", SILENCE).await;
        hand_over(&cluster).await;
        client.tell("done").await;
        client.until("counting", SILENCE).await;
        kill_cell(&cluster).await;
        client.tell("done").await;
        assert_eq!(client.end(SILENCE).await, ["done"]);
    }
    let mut heard = Raw::connect(cluster.port("proxy-1") + 3).await;
    heard.send(&[b"SUBSCRIBE", b"+switch-master"]).await;
    assert!(heard.read(SILENCE).await.unwrap().ends_with(b":1\r\n"));
    // Now the Rust client.
    let nodes = ports(&cluster).map(|port| format!("redis://127.0.0.1:{port}/"));
    let mut sentinel = Sentinel::build(nodes.to_vec()).unwrap();
    for _ in 0..2 {
        eventually(
            "a write through the master that the sentinels name",
            SILENCE,
            || {
                let mut sentinel = Sentinel::build(nodes.to_vec()).unwrap();
                async move {
                    let master = sentinel
                        .async_master_for("mymaster", None)
                        .await
                        .map_err(|e| e.to_string())?;
                    let mut conn = master
                        .get_multiplexed_async_connection()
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
    let told = String::from_utf8(heard.read(SILENCE).await.unwrap()).unwrap();
    let [first, second] = ["proxy-1", "proxy-2"].map(|proxy| format!("127.0.0.1 {}", cluster.port(proxy)));
    let changes = [
        format!("mymaster {first} {second}"),
        format!("mymaster {second} {first}"),
    ];
    assert!(changes.iter().any(|change| told.contains(change)), "{told}");
    // The replicas need a moment to follow the new master's history.
    let until = Instant::now() + SILENCE;
    let replica = loop {
        match sentinel.async_replica_for("mymaster", None).await {
            Ok(replica) => break replica,
            Err(e) if Instant::now() > until => panic!("{e}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    let address = replica.get_connection_info().addr.to_string();
    assert!(address.starts_with("127.0.0.1:"), "{address}");
    cluster.down().await;
}

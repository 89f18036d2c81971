//! Tests that a Sentinel client of a replica can leave a region that serves it no reads.

use super::{SOON, pair};
use redis::aio::MultiplexedConnection;
use redoubt_tests::regions::{CLIENTS, Region, SENTINEL, STALE_READS, connect_to};
use redoubt_tests::{ensure, eventually, query, succeeded, try_exec};
use std::collections::BTreeMap;

async fn wait_for_replicas(region: &Region, ports: &[u16]) {
    eventually("the replicas", SOON, || async {
        let mut sentinel = connect_to(&region.address(SENTINEL)).await.unwrap();
        let listed: Vec<BTreeMap<String, String>> =
            query(&mut sentinel, ("SENTINEL", "REPLICAS", "mymaster")).await;
        let up = listed
            .iter()
            .filter(|it| it["flags"] == "slave")
            .map(|it| it["port"].clone());
        ensure(up.eq(ports.iter().map(u16::to_string)), format!("{listed:?}"))
    })
    .await;
}

async fn wait_until_closed(reader: &MultiplexedConnection) {
    eventually("the end of the connection", SOON, || async {
        let result = try_exec(&mut reader.clone(), ("GET", "key")).await;
        ensure(
            result.as_ref().is_err_and(redis::RedisError::is_io_error),
            format!("{result:?}"),
        )
    })
    .await;
}

/// Starts a master and two standbys. Returns a client of current reads, and one of older reads.
async fn readers(source: &mut Region) -> [MultiplexedConnection; 2] {
    let current = "--stale-reads-max-ms 0 --release-deadline-ms 3000";
    source.start_cell(0, current);
    source.connect(CLIENTS).await;
    source.start_cell(1, current);
    source.start_cell(2, "");
    wait_for_replicas(source, &[STALE_READS + 1, STALE_READS + 2]).await;
    [
        source.connect(STALE_READS + 1).await,
        source.connect(STALE_READS + 2).await,
    ]
}

#[tokio::test]
async fn after_a_switch_only_the_clients_of_current_reads_must_leave() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    b.start_cell(0, "");
    let [current, older] = readers(&mut a).await;
    succeeded(a.run("mirror switch").await);
    wait_until_closed(&current).await;
    wait_for_replicas(&a, &[STALE_READS + 2]).await;
    eventually("an older read", SOON, || async {
        try_exec(&mut older.clone(), ("GET", "key")).await
    })
    .await;
}

#[tokio::test]
async fn a_region_without_a_quorum_closes_its_readers() {
    let Some((_link, [mut a, _b])) = pair(1, [""; 2]).await else {
        return;
    };
    let [current, older] = readers(&mut a).await;
    a.kill("node").await;
    tokio::join!(
        wait_until_closed(&current),
        wait_until_closed(&older),
        wait_for_replicas(&a, &[])
    );
}

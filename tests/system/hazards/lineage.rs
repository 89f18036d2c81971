//! Tests H15 with real processes: a replica follows each change of the replid, whether or not the master writes anything between two
//! changes.

use redoubt_tests::{
    DevCluster, Options, connect, ensure, eventually, exec, info_field, try_connect, try_query,
};
use redoubt_types::{Lineage, Offset};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);

async fn lineage(cluster: &DevCluster) -> (Lineage, Offset) {
    let described = cluster.describe(SOON).await;
    (described.lineage, described.position.tail)
}

async fn write_key(cluster: &DevCluster, key: &str) {
    let mut proxy = cluster.connect("proxy-1").await;
    exec(&mut proxy, ("SET", key, "v")).await;
}

/// Writes `key` and waits until it is on the replica. The replica must then have the newest replid.
async fn write_and_wait_for_replica(cluster: &DevCluster, key: &str) {
    write_key(cluster, key).await;
    let port = cluster.port("replica-1");
    eventually(&format!("{key} on the replica"), SOON, || async move {
        let mut replica = try_connect(port).await.map_err(|e| e.to_string())?;
        let exists: redis::RedisResult<bool> = try_query(&mut replica, ("EXISTS", key)).await;
        ensure(exists == Ok(true), format!("{exists:?}"))
    })
    .await;
    let mut replica = connect(port).await;
    let replid = info_field(&mut replica, "replication", "master_replid").await;
    assert_eq!(
        replid,
        lineage(cluster).await.0.last().replid.to_string(),
        "the replica holds {key} under an older name"
    );
}

/// Kills the master and waits until it serves again. While it waits, this function sends only reads, so the replication offset does not
/// move.
async fn kill_and_promote_master(cluster: &DevCluster, replids: usize) {
    cluster.kill_all(&["master-1"]).await;
    eventually("another replid that serves", RECOVERY_TIMEOUT, || async {
        let mut proxy = try_connect(cluster.port("proxy-1"))
            .await
            .map_err(|e| e.to_string())?;
        let read: String = try_query(&mut proxy, ("GET", "first"))
            .await
            .map_err(|e| e.to_string())?;
        assert_eq!(read, "v");
        let (lineage, _) = lineage(cluster).await;
        ensure(lineage.len() == replids, format!("{lineage:?}"))
    })
    .await;
}

/// Returns how many full syncs and how many partial syncs the replay has given the component.
fn count_syncs(cluster: &DevCluster, name: &str) -> (usize, usize) {
    let log = cluster.log("replay-1");
    let address = format!("address={:?}", cluster.component(name).address);
    let count_lines = |text: &str| {
        log.lines()
            .filter(|l| l.contains(&address) && l.contains(text))
            .count()
    };
    (count_lines("full sync "), count_lines(" continue "))
}

#[tokio::test]
async fn h15_a_replica_follows_two_promotions_without_another_full_sync() {
    // Turn off the master's pings, which would move the journal's tail. An epoch without writes then adds no bytes to the stream.
    let options = Options::default().flags("master", "--repl-ping-replica-period 3600");
    let mut cluster = DevCluster::start(options).await;
    write_and_wait_for_replica(&cluster, "first").await;
    let before = lineage(&cluster).await.0.len();

    kill_and_promote_master(&cluster, before + 1).await;
    kill_and_promote_master(&cluster, before + 2).await;
    let (steps, tail) = lineage(&cluster).await;
    let from: Vec<Offset> = steps.steps().skip(before).map(|s| s.from).collect();
    assert_eq!(
        from,
        [tail, tail],
        "the first of the two epochs, or the second, has bytes"
    );
    write_and_wait_for_replica(&cluster, "second").await;
    // Kill the replay, so that the replica must reconnect. If the replica had received the last write under an older replid, it would now
    // need a full sync.
    cluster.kill_all(&["replay-1"]).await;
    write_and_wait_for_replica(&cluster, "third").await;
    kill_and_promote_master(&cluster, before + 3).await;
    write_and_wait_for_replica(&cluster, "fourth").await;
    // A replica with an outdated replid would also need a full sync after its own restart.
    cluster.dev("stop", "replica-1").await;
    write_key(&cluster, "fifth").await;
    cluster.dev("start", "replica-1").await;
    write_and_wait_for_replica(&cluster, "sixth").await;

    let (full, continued) = count_syncs(&cluster, "replica-1");
    assert_eq!(full, 1, "full syncs of the replica:\n{}", cluster.log("replay-1"));
    assert!(
        continued >= 5,
        "{continued} times it continued:\n{}",
        cluster.log("replay-1")
    );
    cluster.wait_for_replica().await;
    cluster.down().await;
}

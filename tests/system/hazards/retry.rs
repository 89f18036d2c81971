//! Tests H2 with real processes. An append that gets no response may have only two outcomes. Either the journal stores the write exactly
//! once, or the write is not stored and the client gets no acknowledgement.

use redoubt_tests::{
    DevCluster, Options, PausePoint, RawClient, assert_catches, connect, contains, ensure, eventually,
    info_field, query, read_journal_bytes, tail_of, take_over_and_write, try_connect, try_exec, wait_equal,
};
use rustix::process::Signal;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);
/// This timeout is longer than a restart, a takeover and a full sync together.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// A release deadline longer than any of these tests, so that the proxy never gives up on a held reply.
const LONG_DEADLINE: &str = "--release-deadline-ms=120000";

async fn cluster_with(pause: &PausePoint, args: &[&str]) -> DevCluster {
    let options = Options {
        bugs: pause.planted(),
        args: args.iter().map(|arg| ("proxy", (*arg).to_owned())).collect(),
        ..Options::default()
    };
    DevCluster::start(options).await
}

/// Returns a connected client that has pushed the element `begun` to the list.
async fn client_of(cluster: &DevCluster) -> RawClient {
    let mut client = RawClient::connect(cluster.port("proxy-1")).await;
    client.send(&[b"RPUSH", b"list", b"begun"]).await;
    client.expect(":1\r\n", SOON).await;
    client
}

async fn list_of(port: u16) -> Vec<String> {
    query(&mut connect(port).await, ("LRANGE", "list", 0, -1)).await
}

/// Waits until the last element of the list is `pushed` on the server at `port`.
async fn until_pushed(port: u16, pushed: &str) {
    eventually(pushed, SOON, || async {
        let list = list_of(port).await;
        ensure(
            list.last().is_some_and(|last| last == pushed),
            format!("{list:?}"),
        )
    })
    .await;
}

/// Waits until a client of the proxy is served.
async fn until_served(cluster: &DevCluster) {
    let port = cluster.port("proxy-1");
    eventually("service", RECOVERY_TIMEOUT, || async {
        let mut conn = try_connect(port).await?;
        try_exec(&mut conn, ("SET", "again", "1")).await
    })
    .await;
}

/// Asserts that the list is exactly `wanted` on the master, on the replica, and in a server rebuilt from the journal alone.
async fn assert_list(cluster: &DevCluster, wanted: &[&str]) {
    let (master, replica) = (cluster.port("master-1"), cluster.port("replica-1"));
    wait_equal(&mut connect(master).await, &mut connect(replica).await).await;
    let fresh = cluster.rebuild_new_server().await;
    wait_equal(&mut connect(master).await, &mut fresh.connect().await).await;
    for port in [master, replica, fresh.port] {
        assert_eq!(list_of(port).await, wanted);
    }
}

#[tokio::test]
async fn h02_an_append_with_lost_responses_is_stored_and_acknowledged_once() {
    let lost = PausePoint::new("answers_are_lost");
    let mut cluster = cluster_with(&lost, &[LONG_DEADLINE]).await;
    let mut client = client_of(&cluster).await;
    lost.hold();
    client.send(&[b"RPUSH", b"list", b"once"]).await;
    // The append is committed. The writer can't know that, so it keeps retrying.
    until_pushed(cluster.port("replica-1"), "once").await;
    client
        .assert_silent(Duration::from_secs(2), "a write whose append was not answered")
        .await;
    let tail = tail_of(&cluster.journal(), SOON).await;
    let mut master = cluster.connect("master-1").await;
    let written = info_field(&mut master, "replication", "master_repl_offset").await;
    assert!(
        tail.get() <= written.parse().expect("an offset"),
        "the journal ends at {tail}, and its server has written {written} bytes"
    );
    lost.release();
    client.expect(":2\r\n", RECOVERY_TIMEOUT).await;
    client.send(&[b"RPUSH", b"list", b"after"]).await;
    client.expect(":3\r\n", SOON).await;
    assert_list(&cluster, &["begun", "once", "after"]).await;
    cluster.down().await;
}

#[tokio::test]
async fn h02_an_append_is_stored_once_if_the_proxy_dies_before_the_response() {
    let lost = PausePoint::new("answers_are_lost");
    let mut cluster = cluster_with(&lost, &[LONG_DEADLINE]).await;
    let mut client = client_of(&cluster).await;
    let full_syncs = cluster.full_syncs();
    lost.hold();
    client.send(&[b"RPUSH", b"list", b"once"]).await;
    until_pushed(cluster.port("replica-1"), "once").await;
    client
        .assert_silent(
            Duration::from_millis(300),
            "a write whose append was not answered",
        )
        .await;
    let killed = cluster.kill("proxy-1");
    client
        .assert_closed_without_data(SOON, "a write whose proxy was killed")
        .await;
    lost.release();
    cluster.wait_for_restart("proxy-1", killed).await;
    until_served(&cluster).await;
    assert_eq!(cluster.full_syncs(), full_syncs, "a live master was fed anew");
    let mut client = RawClient::connect(cluster.port("proxy-1")).await;
    client.send(&[b"RPUSH", b"list", b"after"]).await;
    client.expect(":3\r\n", SOON).await;
    assert_list(&cluster, &["begun", "once", "after"]).await;
    cluster.down().await;
}

#[tokio::test]
async fn h02_other_bytes_at_the_same_offset_do_not_acknowledge_a_write() {
    let renewal = PausePoint::new("pause_before_renewal");
    let mut cluster = cluster_with(&renewal, &[LONG_DEADLINE, "--lease-ms=6000"]).await;
    let mut client = client_of(&cluster).await;
    // Pause the lease renewals. A higher epoch will fence the proxy later. Without renewals, the proxy can learn that only from the
    // response to its append.
    renewal.hold();
    tokio::time::sleep(Duration::from_millis(500)).await;
    let nodes = cluster.components_of_kind("journal");
    cluster.signal_nodes(Signal::STOP);
    client.send(&[b"RPUSH", b"list", b"lost"]).await;
    until_pushed(cluster.port("master-1"), "lost").await;
    // After the write, the proxy asks the server for its replication offset. This query is called a barrier. The server answers the barrier
    // while the proxy's lease is still valid. So the proxy holds the client's reply for one reason only: the write is not committed.
    client
        .assert_silent(Duration::from_millis(500), "a write that no node has")
        .await;
    cluster.signal("proxy-1", Signal::STOP);
    // The append waits in the leader's socket, and is lost when the leader is killed.
    for node in &nodes {
        let killed = cluster.kill(&node.name);
        cluster.wait_for_restart(&node.name, killed).await;
    }
    let journal = cluster.journal();
    take_over_and_write(&journal, b"other", &[b'x'; 1000]).await;
    assert!(
        !contains(&read_journal_bytes(&journal).await, b"lost"),
        "it was admitted: this proves nothing"
    );

    cluster.signal("proxy-1", Signal::CONT);
    client
        .assert_closed_without_data(RECOVERY_TIMEOUT, "a write that is in no journal")
        .await;
    renewal.release();
    until_served(&cluster).await;
    assert_list(&cluster, &["begun"]).await;
    cluster.down().await;
}

#[test]
fn catches_a_retry_that_is_recognized_by_its_offset_alone() {
    assert_catches(
        "h02_other_bytes_at_the_same_offset_do_not_acknowledge_a_write",
        "h02_retry_by_offset",
    );
}

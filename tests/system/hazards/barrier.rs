//! Tests H9 and H25 with real processes. A *barrier* is an `INFO replication` command with which the proxy reads the server's offset. The
//! proxy holds a reply back until the journal has committed that offset. The offset must come from the session's server, and that server
//! must be a master at that moment. If the server changes, the proxy releases none of the replies that it holds.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Forward, Options, PausePoint, Program, RawClient, Server, assert_catches, ensure, eventually,
    exec, free_port, info_field, try_connect, try_exec, try_query, wait_for_key, wait_for_log_with_all,
};
use rustix::process::Signal;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);
/// This timeout is longer than a restart, a takeover and a full sync together.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a cluster whose proxy can be paused at the given points, for example before it sends a barrier or before it reconnects its
/// capture link. The *capture link* is the connection on which the proxy acts as the master's replica.
async fn cluster_with(pauses: &[&PausePoint], args: Vec<(&'static str, String)>) -> DevCluster {
    let planted: Vec<_> = pauses.iter().map(|p| p.planted()).collect();
    let options = Options {
        bugs: planted.join(",").leak(),
        args,
        ..Options::default()
    };
    DevCluster::start(options).await
}

async fn set(server: &mut MultiplexedConnection, key: &str, bytes: usize) {
    let value = vec![b'x'; bytes];
    exec(server, ("SET", key, value)).await;
}

/// Waits until `key` is on the replica, which proves that it is in the journal.
async fn wait_until_journaled(cluster: &DevCluster, key: &str) {
    wait_for_key(&cluster.connect("replica-1").await, key, SOON).await;
}

/// Waits until the proxy serves again by itself, `key` holds `value`, and master and replica are equal.
async fn wait_for_service(cluster: &DevCluster, key: &str, value: &str) {
    let port = cluster.port("proxy-1");
    eventually("service", RECOVERY_TIMEOUT, || async {
        let mut conn = try_connect(port).await?;
        try_exec(&mut conn, ("SET", "again", "1")).await?;
        let read: Option<String> = try_query(&mut conn, ("GET", key)).await?;
        assert_eq!(read.as_deref(), Some(value), "{key}");
        redis::RedisResult::Ok(())
    })
    .await;
    cluster.wait_for_replica().await;
}

async fn replicaof(server: &mut MultiplexedConnection, host: &str, port: &str) {
    exec(server, ("REPLICAOF", host, port)).await;
}

#[tokio::test]
async fn h09_a_server_restarted_between_a_reply_and_its_barrier_releases_nothing() {
    let barrier = PausePoint::new("pause_before_fence");
    let mut cluster = cluster_with(&[&barrier], Vec::new()).await;
    let mut client = cluster.client_with_key(SOON).await;
    barrier.hold();
    client.send(&[b"SET", b"held", b"1"]).await;
    wait_until_journaled(&cluster, "held").await;
    client
        .assert_silent(Duration::from_millis(300), "a reply without a fence")
        .await;
    cluster.kill_all(&["master-1"]).await;
    barrier.release();
    client
        .assert_closed_without_data(SOON, "a reply of a process that is gone")
        .await;
    wait_for_service(&cluster, "held", "1").await;
    cluster.down().await;
}

#[tokio::test]
async fn h09_a_server_demoted_and_promoted_from_outside_releases_nothing() {
    let (barrier, attach) = (
        PausePoint::new("pause_before_fence"),
        PausePoint::new("pause_before_attach"),
    );
    let mut cluster = cluster_with(&[&barrier, &attach], Vec::new()).await;
    let mut client = cluster.client_with_key(SOON).await;
    let mut master = cluster.connect("master-1").await;
    let replid = info_field(&mut master, "replication", "master_replid").await;
    // The barrier alone must detect that the server's role has changed. But the role change also cuts the capture link, and the proxy could
    // notice the change when it reconnects. So keep the proxy from reconnecting that link.
    barrier.hold();
    attach.hold();
    client.send(&[b"SET", b"held", b"1"]).await;
    wait_until_journaled(&cluster, "held").await;
    let unused_port = free_port().to_string();
    replicaof(&mut master, "127.0.0.1", &unused_port).await;
    replicaof(&mut master, "NO", "ONE").await;
    assert_eq!(info_field(&mut master, "replication", "role").await, "master");
    assert_ne!(
        info_field(&mut master, "replication", "master_replid").await,
        replid
    );
    barrier.release();
    client
        .assert_closed_without_data(SOON, "a reply whose fence is of another history")
        .await;
    attach.release();
    wait_for_service(&cluster, "held", "1").await;
    cluster.down().await;
}

#[test]
fn catches_a_barrier_that_ignores_the_replid() {
    assert_catches(
        "h09_a_server_demoted_and_promoted_from_outside_releases_nothing",
        "h09_fence_ignores_replid",
    );
}

#[tokio::test]
async fn h09_a_write_that_only_another_history_covers_is_not_acknowledged() {
    let (barrier, attach) = (
        PausePoint::new("pause_before_fence"),
        PausePoint::new("pause_before_attach"),
    );
    // The lease lasts longer than this test. So only the replid check can keep the proxy from releasing the reply.
    let lease = vec![("proxy", "--lease-ms=20000".to_owned())];
    let mut cluster = cluster_with(&[&barrier, &attach], lease).await;
    let mut client = cluster.client_with_key(SOON).await;
    let mut master = cluster.connect("master-1").await;
    let other = Server::start(&["--repl-diskless-sync-delay", "0"]).await;
    let mut elsewhere = other.connect().await;
    set(&mut elsewhere, "seed", 1).await;
    let leader = cluster.leader().await;
    let journals = cluster.components_of_kind("journal");
    let followers: Vec<_> = journals.iter().filter(|j| j.name != leader).collect();
    // Advance the journal's tail well beyond the offset of the last barrier. The test later gives the master another history, whose offset
    // must lie between that barrier's offset and the tail.
    barrier.hold();
    set(&mut master, "filler", 64 << 10).await;
    wait_until_journaled(&cluster, "filler").await;
    attach.hold();
    // Pause the followers, so that the journal can't commit the next write.
    for node in &followers {
        cluster.signal(&node.name, Signal::STOP);
    }
    client.send(&[b"SET", b"held", b"1"]).await;
    wait_for_key(&master, "held", SOON).await;
    // Give the master another server's history, at an offset that the journal committed long ago.
    replicaof(&mut master, "127.0.0.1", &other.port.to_string()).await;
    wait_for_key(&master, "seed", SOON).await;
    set(&mut elsewhere, "elsewhere", 8 << 10).await;
    wait_for_key(&master, "elsewhere", SOON).await;
    replicaof(&mut master, "NO", "ONE").await;
    barrier.release();
    client
        .assert_closed_without_data(SOON, "a write that is in no journal")
        .await;
    for node in &followers {
        cluster.signal(&node.name, Signal::CONT);
    }
    attach.release();

    // The server now holds data that is not from the journal, so the proxy refuses to use the server and leaves it unchanged. After the
    // server restarts, it receives the journal's data again.
    wait_for_log_with_all(
        &["ids are unknown to the journal", "--replicaof"],
        RECOVERY_TIMEOUT,
        || cluster.log("proxy-1"),
    )
    .await;
    assert_eq!(info_field(&mut master, "replication", "role").await, "master");
    cluster.kill_all(&["master-1"]).await;
    wait_for_service(&cluster, "k", "v").await;
    cluster.down().await;
}

#[test]
fn catches_a_write_acknowledged_by_another_history() {
    assert_catches(
        "h09_a_write_that_only_another_history_covers_is_not_acknowledged",
        "h09_fence_ignores_replid",
    );
}

#[tokio::test]
async fn h09_a_redirected_upstream_address_never_shows_another_servers_data() {
    let mut cluster = DevCluster::start(Options::default()).await;
    drop(cluster.client_with_key(SOON).await);
    cluster.dev("stop", "proxy-1").await;
    // Start a proxy whose upstream address can be pointed at another server.
    let forward = Forward::start(cluster.port("master-1")).await;
    let (port, logs) = (free_port(), tempfile::tempdir().unwrap());
    let (listen, upstream) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", forward.port));
    let (endpoints, replay) = (
        cluster.endpoints().join(","),
        cluster.component("replay-1").address,
    );
    let args = ["--name", "cell-2", "--listen", &listen, "--upstream", &upstream];
    // With this flag, each client gets a dedicated connection. That connection goes to the server that the upstream address points to at
    // that moment.
    let dedicated_flag = "--shared-upstream=false";
    let args = [
        &args[..],
        &["--endpoints", &endpoints, "--replay", &replay, dedicated_flag],
    ]
    .concat();
    let proxy = Program::start("redoubt-proxy", &args, &logs.path().join("proxy.log"));
    eventually("the proxy listens", SOON, || try_connect(port)).await;
    let mut served = RawClient::connect(port).await;
    served
        .exchange(&[b"GET", b"k"], "$1\r\nv\r\n", RECOVERY_TIMEOUT)
        .await;

    let other = Server::start(&[]).await;
    let mut wrong = other.connect().await;
    exec(&mut wrong, ("SET", "k", "wrong")).await;
    forward.set_target(other.port);
    let mut new_client = RawClient::connect(port).await;
    new_client.send(&[b"GET", b"k"]).await;
    new_client
        .assert_silent(Duration::from_secs(2), "another server's data")
        .await;
    wait_for_log_with_all(&["has restarted or was replaced"], SOON, || proxy.log()).await;
    // The session is over, so the kept client waits for the next one.
    served.send(&[b"GET", b"k"]).await;
    served
        .assert_silent(Duration::from_millis(300), "another server's data")
        .await;

    forward.set_target(cluster.port("master-1"));
    served.expect("$1\r\nv\r\n", RECOVERY_TIMEOUT).await;
    eventually("service", RECOVERY_TIMEOUT, || async {
        let mut conn = try_connect(port).await?;
        let read: String = try_query(&mut conn, ("GET", "k")).await?;
        assert_eq!(read, "v");
        redis::RedisResult::Ok(())
    })
    .await;
    proxy.kill().await;
    cluster.dev("start", "proxy-1").await;
    wait_for_service(&cluster, "k", "v").await;
    cluster.down().await;
}

#[test]
fn catches_connections_that_are_not_proven() {
    assert_catches(
        "h09_a_redirected_upstream_address_never_shows_another_servers_data",
        "h09_no_run_id",
    );
}

#[tokio::test]
async fn h25_a_master_amid_a_failover_gives_no_barrier_offset() {
    let (barrier, attach) = (
        PausePoint::new("pause_before_fence"),
        PausePoint::new("pause_before_attach"),
    );
    // During the failover, the master connects to the proxy, and the proxy refuses that connection. Run the proxy with one thread. If a
    // second thread handled that connection, the refusal could end the failover before the client's barrier is sent.
    let one_thread = vec![("proxy", "--threads=1".to_owned())];
    let mut cluster = cluster_with(&[&barrier, &attach], one_thread).await;
    let mut client = cluster.client_with_key(SOON).await;
    let mut master = cluster.connect("master-1").await;
    barrier.hold();
    attach.hold();
    client.send(&[b"SET", b"held", b"1"]).await;
    wait_until_journaled(&cluster, "held").await;
    client
        .assert_silent(Duration::from_millis(300), "a reply without a fence")
        .await;
    // Send FAILOVER directly to the master, because the proxy refuses this command. The master sees the proxy's capture link as an
    // up-to-date replica, and so tries to become a replica of the proxy. While the failover is in progress, the master keeps its replid
    // but reports the role of a replica.
    exec(&mut master, "FAILOVER").await;
    eventually("the shape of a replica", SOON, || async {
        let mut master = master.clone();
        let role = info_field(&mut master, "replication", "role").await;
        let state = info_field(&mut master, "replication", "master_failover_state").await;
        ensure(
            role == "slave" && state == "failover-in-progress",
            format!("{role}, {state}"),
        )
    })
    .await;
    // A barrier that the server has answered as a master would rightly release the reply. So the proxy must first have discarded it.
    client
        .assert_silent(Duration::from_millis(500), "a reply without a fence")
        .await;
    barrier.release();
    client
        .assert_closed_without_data(SOON, "a reply without a master's fence")
        .await;
    attach.release();
    // Abort the failover, unless it has already ended.
    let ended = try_exec(&mut master, ("FAILOVER", "ABORT")).await;
    println!("FAILOVER ABORT: {ended:?}");
    wait_for_service(&cluster, "held", "1").await;
    cluster.down().await;
}

#[test]
fn catches_a_barrier_that_ignores_the_servers_role() {
    assert_catches(
        "h25_a_master_amid_a_failover_gives_no_barrier_offset",
        "h25_any_role_is_a_fence",
    );
}

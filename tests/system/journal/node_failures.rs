//! Journal nodes die under load. No acknowledged write is lost, and a client is not disconnected unless it waits past the release deadline.

use redoubt_tests::{
    DevCluster, Options, ProcessWatch, RawClient, TokenWriters, assert_catches, config_set, ensure,
    eventually, wait_until_confirmed, words_of,
};
use redoubt_types::limits::{BACKLOG_BYTES, UNCOMMITTED_BYTES_MAX};
use std::time::{Duration, Instant};

const WRITERS: usize = 16;
/// Longer than an election on a busy machine.
const SOON: Duration = Duration::from_secs(20);
/// The proxy's default release deadline.
const DEADLINE: Duration = Duration::from_secs(15);

fn never_restarts() -> Options {
    Options::default().restart("never")
}

#[tokio::test]
async fn a_follower_dies_and_no_connection_closes() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let leader = cluster.leader().await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), WRITERS, "follower");
    tokens.wait_for_progress(500, SOON).await;
    let follower = cluster.other_nodes(&leader).remove(0);
    let killed = cluster.kill(&follower);
    tokens.wait_for_progress(500, SOON).await;
    cluster.wait_for_restart(&follower, killed).await;
    tokens.wait_for_progress(500, SOON).await;
    assert_eq!(tokens.broken(), 0, "a client noticed");
    let outcome = tokens.stop().await;
    println!(
        "follower killed: {} acknowledged, longest gap {:?}",
        outcome.acked_count(),
        outcome.outage
    );
    cluster.assert_nothing_lost(&outcome).await;
    cluster.down().await;
}

#[tokio::test]
async fn the_leader_dies_and_no_connection_closes() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), WRITERS, "leader");
    for _ in 0..2 {
        tokens.wait_for_progress(500, SOON).await;
        let leader = cluster.leader().await;
        let at = Instant::now();
        let killed = cluster.kill(&leader);
        tokens.wait_for_progress(500, SOON).await;
        println!(
            "leader killed: 500 further writes acknowledged after {:?}",
            at.elapsed()
        );
        cluster.wait_for_restart(&leader, killed).await;
    }
    assert_eq!(tokens.broken(), 0, "a client noticed");
    let outcome = tokens.stop().await;
    println!(
        "{} acknowledged, longest gap {:?}",
        outcome.acked_count(),
        outcome.outage
    );
    cluster.assert_nothing_lost(&outcome).await;
    cluster.down().await;
}

#[tokio::test]
async fn writes_wait_for_a_quorum_and_are_acknowledged_when_it_returns() {
    let mut cluster = DevCluster::start(never_restarts()).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), WRITERS, "quorum");
    tokens.wait_for_progress(500, SOON).await;
    cluster.kill("journal-1");
    cluster.kill("journal-2");
    // Writes that were already on their way to a majority may still be acknowledged. A later write must not be acknowledged.
    let mut later = start_write(cluster.port("proxy-1"), "later").await;
    later
        .assert_silent(Duration::from_secs(3), "a write without a quorum")
        .await;
    cluster.dev("start", "journal-1").await;
    later.expect("+OK\r\n", SOON).await;
    tokens.wait_for_progress(500, SOON).await;
    assert_eq!(
        tokens.broken(),
        0,
        "a connection that waited less than the deadline was closed"
    );
    cluster.dev("start", "journal-2").await;
    cluster.assert_nothing_lost(&tokens.stop().await).await;
    cluster.down().await;
}

/// Connects and sends a write, without waiting for the reply.
async fn start_write(port: u16, key: &str) -> RawClient {
    let mut client = RawClient::connect(port).await;
    assert!(client.send(&[b"SET", key.as_bytes(), b"1"]).await);
    client
}

/// Starts clients that write large values as fast as possible. Each client reconnects whenever the time `reconnect_after` has passed.
fn impatient_clients(
    port: u16,
    clients: usize,
    reconnect_after: Duration,
) -> Vec<tokio::task::JoinHandle<()>> {
    let client = |n: usize| async move {
        let (key, value) = (format!("flood:{n}"), vec![b'x'; 100 << 10]);
        loop {
            let mut client = RawClient::connect(port).await;
            let writing = async { while client.send(&[b"SET", key.as_bytes(), &value]).await {} };
            // These clients ignore their replies.
            let _ = tokio::time::timeout(reconnect_after, writing).await;
        }
    };
    (0..clients).map(|n| tokio::spawn(client(n))).collect()
}

#[tokio::test]
async fn an_outage_of_more_than_a_minute_under_load_loses_nothing_and_ends_by_itself() {
    let mut cluster = DevCluster::start(never_restarts()).await;
    let port = cluster.port("proxy-1");
    let tokens = TokenWriters::start(port, WRITERS, "minute");
    tokens.wait_for_progress(500, SOON).await;
    let watched = ProcessWatch::new(&cluster);
    let outage = Instant::now();
    cluster.kill("journal-1");
    cluster.kill("journal-2");
    let mut early = start_write(port, "early").await;
    let sent_at = Instant::now();
    early
        .assert_closed_without_data(
            DEADLINE + Duration::from_secs(5),
            "a write older than the deadline",
        )
        .await;
    assert!(
        sent_at.elapsed() > DEADLINE - Duration::from_secs(1),
        "closed after {:?}",
        sent_at.elapsed()
    );
    let acked = tokens.acked();
    let flood = impatient_clients(port, 20, Duration::from_secs(2));
    tokio::time::sleep(Duration::from_secs(60).saturating_sub(outage.elapsed())).await;
    flood.iter().for_each(tokio::task::JoinHandle::abort);
    let mut late = start_write(port, "late").await;
    tokio::time::sleep(Duration::from_secs(62).saturating_sub(outage.elapsed())).await;
    assert_eq!(tokens.acked(), acked, "acknowledged without a quorum");

    cluster.dev("start", "journal-2").await;
    // The write waits behind the flood twice: to be forwarded, and to be committed. The proxy closes the client if either wait passes the
    // deadline.
    late.expect("+OK\r\n", 2 * DEADLINE).await;
    tokens.wait_for_progress(500, SOON).await;
    let mut new = start_write(port, "new").await;
    new.expect("+OK\r\n", SOON).await;
    println!(
        "an outage of {:?}; at most, grew: {}",
        outage.elapsed(),
        watched.assert_bounded(&cluster, "proxy-1", 200 << 20)
    );
    cluster.dev("start", "journal-1").await;
    cluster.assert_nothing_lost(&tokens.stop().await).await;
    cluster.down().await;
}

#[tokio::test]
async fn clients_that_come_and_go_during_an_outage_do_not_overrun_the_capture() {
    // With the long deadline the proxy closes no connection, so all sent data is still pending when the quorum returns. The test also cuts
    // two limits to an eighth of their defaults, so that even a slow machine can exceed them: the proxy's limit on uncommitted bytes, and
    // the server's buffer for the capture link.
    let limit = UNCOMMITTED_BYTES_MAX / 8;
    let flags = format!("--release-deadline-ms=60000 --uncommitted-bytes-max={limit}");
    let mut cluster = DevCluster::start(never_restarts().flags("proxy", &flags)).await;
    let port = cluster.port("proxy-1");
    let tokens = TokenWriters::start(port, WRITERS, "overrun");
    tokens.wait_for_progress(100, SOON).await;
    let kept = (BACKLOG_BYTES / 8).to_string();
    let mut master = cluster.connect("master-1").await;
    config_set(&mut master, "repl-backlog-size", &kept).await;
    // If this output buffer limit is lower than the backlog size, the server uses the backlog size instead. That is why the test lowers
    // both.
    let output = format!("replica {kept} {kept} 60");
    config_set(&mut master, "client-output-buffer-limit", &output).await;
    let full_syncs = cluster.full_syncs();
    cluster.kill("journal-1");
    cluster.kill("journal-2");
    let flood = impatient_clients(port, 100, Duration::from_secs(1));
    tokio::time::sleep(Duration::from_secs(10)).await;
    flood.iter().for_each(tokio::task::JoinHandle::abort);
    let mut late = start_write(port, "late").await;
    cluster.dev("start", "journal-1").await;
    late.expect("+OK\r\n", 3 * SOON).await;
    tokens.wait_for_progress(100, 2 * SOON).await;
    assert_eq!(tokens.broken(), 0, "a client noticed");
    let log = cluster.log("proxy-1");
    assert!(!log.contains("lost the replication link"), "{log}");
    assert_eq!(cluster.full_syncs(), full_syncs, "the master was fed anew");
    cluster.dev("start", "journal-2").await;
    cluster.assert_nothing_lost(&tokens.stop().await).await;
    cluster.down().await;
}

#[test]
fn catches_backpressure_that_counts_only_captured_bytes() {
    assert_catches(
        "clients_that_come_and_go_during_an_outage_do_not_overrun_the_capture",
        "capture_alone_presses",
    );
}

#[tokio::test]
async fn a_rolling_restart_costs_no_full_sync() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), WRITERS, "rolling");
    tokens.wait_for_progress(300, SOON).await;
    let full_syncs = cluster.full_syncs();
    for name in ["journal-1", "journal-2", "journal-3"] {
        cluster.dev("stop", name).await;
        tokens.wait_for_progress(100, SOON).await;
        cluster.dev("start", name).await;
        let address = cluster.component(name).address;
        let journal = cluster.journal();
        wait_until_confirmed(&journal, &address, SOON).await;
    }
    tokens.wait_for_progress(300, SOON).await;
    assert_eq!(tokens.broken(), 0, "a client noticed");
    let outcome = tokens.stop().await;
    assert_eq!(cluster.full_syncs(), full_syncs, "a replica was synced anew");
    cluster.assert_nothing_lost(&outcome).await;
    cluster.down().await;
}

#[tokio::test]
async fn a_follower_that_was_away_under_heavy_load_catches_up_and_counts_again() {
    let mut cluster = DevCluster::start(never_restarts()).await;
    let leader = cluster.leader().await;
    let mut followers = cluster.other_nodes(&leader).into_iter();
    let (first, second) = (followers.next().unwrap(), followers.next().unwrap());
    let port = cluster.port("proxy-1").to_string();
    let mut load = tokio::process::Command::new("redis-benchmark")
        .args(["-p", &port])
        .args(words_of("-t set -d 20000 -c 20 -n 20000 -q"))
        .stdout(std::process::Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.kill(&first);
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.dev("start", &first).await;
    assert!(load.wait().await.unwrap().success());

    let journal = cluster.journal();
    let tail = journal.describe(SOON).await.unwrap().position.tail;
    let address = cluster.component(&first).address;
    let at = Instant::now();
    eventually(&format!("{first} at {tail}"), Duration::from_secs(40), || async {
        let node = journal
            .describe_node(&address, true)
            .await
            .map_err(|e| e.to_string())?;
        let node_tail = node.position.tail;
        ensure(
            node.confirmed && node_tail >= tail,
            format!("{node_tail}, confirmed: {}", node.confirmed),
        )
    })
    .await;
    println!("{tail} bytes: caught up {:?} after the load ended", at.elapsed());
    let tokens = TokenWriters::start(cluster.port("proxy-1"), WRITERS, "counts");
    tokens.wait_for_progress(100, SOON).await;
    cluster.kill(&second);
    tokens.wait_for_progress(500, SOON).await;
    let outcome = tokens.stop().await;
    assert_eq!(outcome.broken, 0, "a client noticed");
    cluster.assert_nothing_lost(&outcome).await;
    cluster.down().await;
}

//! No client sees a write that could still be lost.

mod search;

use crate::proxy::dirty_reads::search::{Plan, hunt};
use redoubt_tests::{DevCluster, Options, RawClient, assert_catches, env_number, env_seed, wait_for_value};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

/// Waits until the master holds `value` under `key`, which shows that it executed the command.
async fn wait_until_executed(cluster: &DevCluster, key: &str, value: &str) {
    let master = cluster.connect("master-1").await;
    wait_for_value(&master, key, value, SOON).await;
}

async fn client(cluster: &DevCluster) -> RawClient {
    let mut client = RawClient::connect(cluster.port("proxy-1")).await;
    client.exchange(&[b"PING"], "+PONG\r\n", SOON).await;
    client
}

#[tokio::test]
async fn a_read_of_an_unacknowledged_write_is_held_until_the_quorum_returns() {
    // The lease outlasts the outage, so the replies wait only for the commit. If the lease lapsed, the proxy would also close the
    // subscriber (H30).
    let mut cluster = DevCluster::start(Options::default().arg("proxy", "--lease-ms=60000")).await;
    let (mut writer, mut reader) = (client(&cluster).await, client(&cluster).await);
    let (mut subscriber, mut multi) = (client(&cluster).await, client(&cluster).await);
    writer.exchange(&[b"SET", b"k", b"old"], "+OK\r\n", SOON).await;
    subscriber.subscribe("c", SOON).await;

    cluster.set_quorum_stopped(true);
    writer.send(&[b"SET", b"k", b"new"]).await;
    wait_until_executed(&cluster, "k", "new").await;
    reader.send(&[b"GET", b"k"]).await;
    multi.send(&[b"MULTI"]).await;
    multi.send(&[b"GET", b"k"]).await;
    multi.send(&[b"PUBLISH", b"c", b"m"]).await;
    multi.send(&[b"EXEC"]).await;
    multi.send(&[b"INCR", b"k"]).await;
    let silence = Duration::from_secs(2);
    writer.assert_silent(silence, "the write").await;
    reader.assert_silent(silence, "a read of it").await;
    multi.assert_silent(silence, "a transaction that read it").await;
    subscriber
        .assert_silent(silence, "a message published behind it")
        .await;

    cluster.set_quorum_stopped(false);
    writer.expect("+OK\r\n", SOON).await;
    reader.expect("$3\r\nnew\r\n", SOON).await;
    let replies = "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$3\r\nnew\r\n:1\r\n-ERR value is not an integer or out of range\r\n";
    multi.expect(replies, SOON).await;
    subscriber
        .expect("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n", SOON)
        .await;
    cluster.down().await;
}

#[tokio::test]
async fn past_the_deadline_the_proxy_closes_a_reader_without_a_reply() {
    let mut cluster = DevCluster::start(Options::default().arg("proxy", "--release-deadline-ms=3000")).await;
    let (mut writer, mut reader) = (client(&cluster).await, client(&cluster).await);
    cluster.set_quorum_stopped(true);
    writer.send(&[b"SET", b"k", b"new"]).await;
    wait_until_executed(&cluster, "k", "new").await;
    reader.send(&[b"GET", b"k"]).await;
    writer
        .assert_closed_without_data(Duration::from_secs(8), "the write")
        .await;
    reader
        .assert_closed_without_data(Duration::from_secs(8), "a read of it")
        .await;
    cluster.set_quorum_stopped(false);
    // The write was never acknowledged, so a client can't rely on it. In this test the write survives, because the proxy keeps running and
    // the journal commits the write once the quorum is back. A read returns only durable data, so the read below waits for that commit.
    let mut later = client(&cluster).await;
    later.exchange(&[b"GET", b"k"], "$3\r\nnew\r\n", SOON).await;
    cluster.down().await;
}

/// The number of reads that one search for dirty reads makes. The normal test suite uses this number, and `make hunt` sets its own number.
const READS: u64 = 100_000;
/// The number of faults that such a search injects.
const FAULTS: u64 = 7;

fn plan(shared: bool) -> Plan {
    Plan {
        seed: env_seed("HUNT_SEED"),
        reads: env_number("HUNT_READS").unwrap_or(READS),
        faults: FAULTS,
        shared,
        // One hunt has a single cell, which must recover from every fault by itself.
        has_standby: shared,
        has_whole_db_writes: true,
    }
}

#[tokio::test]
async fn readers_see_only_committed_writes() {
    hunt(plan(false)).await;
}

#[tokio::test]
async fn readers_on_shared_connections_see_only_committed_writes() {
    hunt(plan(true)).await;
}

#[tokio::test]
async fn clean_reads_see_only_committed_writes() {
    hunt(Plan {
        has_whole_db_writes: false,
        ..plan(true)
    })
    .await;
}

#[test]
fn catches_connections_that_are_held_for_ever() {
    assert_catches(
        "past_the_deadline_the_proxy_closes_a_reader_without_a_reply",
        "no_deadline",
    );
}

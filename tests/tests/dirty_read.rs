//! No client sees a write that could still be lost.

use crate::hunt::{Plan, hunt};
use redoubt_tests::{DevCluster, Options, Raw, assert_catches, connect, env_number, wait_for_value};
use std::time::{Duration, SystemTime};

const SOON: Duration = Duration::from_secs(20);

/// Waits until the master holds `value` under `key`, which shows that it executed the command.
async fn executed(cluster: &DevCluster, key: &str, value: &str) {
    let master = connect(cluster.port("master-1")).await;
    wait_for_value(&master, key, value, SOON).await;
}

async fn client(cluster: &DevCluster) -> Raw {
    let mut client = Raw::connect(cluster.port("proxy-1")).await;
    client.exchange(&[b"PING"], "+PONG\r\n", SOON).await;
    client
}

#[tokio::test]
async fn a_read_of_an_unacknowledged_write_is_held_until_the_quorum_returns() {
    // The lease outlasts the outage, so the replies wait only for the commit. If the lease lapsed, the proxy would also close the
    // subscriber (H30).
    let args = vec![("proxy", "--lease-ms=60000".to_owned())];
    let mut cluster = DevCluster::start(Options {
        args,
        ..Options::default()
    })
    .await;
    let (mut writer, mut reader) = (client(&cluster).await, client(&cluster).await);
    let (mut subscriber, mut multi) = (client(&cluster).await, client(&cluster).await);
    writer.exchange(&[b"SET", b"k", b"old"], "+OK\r\n", SOON).await;
    subscriber.send(&[b"SUBSCRIBE", b"c"]).await;
    subscriber
        .expect("*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n", SOON)
        .await;

    cluster.set_quorum_stopped(true);
    writer.send(&[b"SET", b"k", b"new"]).await;
    executed(&cluster, "k", "new").await;
    reader.send(&[b"GET", b"k"]).await;
    multi.send(&[b"MULTI"]).await;
    multi.send(&[b"GET", b"k"]).await;
    multi.send(&[b"PUBLISH", b"c", b"m"]).await;
    multi.send(&[b"EXEC"]).await;
    multi.send(&[b"INCR", b"k"]).await;
    let silence = Duration::from_secs(2);
    writer.stays_silent(silence, "the write").await;
    reader.stays_silent(silence, "a read of it").await;
    multi.stays_silent(silence, "a transaction that read it").await;
    subscriber
        .stays_silent(silence, "a message published behind it")
        .await;

    cluster.set_quorum_stopped(false);
    writer.expect("+OK\r\n", SOON).await;
    reader.expect("$3\r\nnew\r\n", SOON).await;
    let answers = "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$3\r\nnew\r\n:1\r\n-ERR value is not an integer or out of range\r\n";
    multi.expect(answers, SOON).await;
    subscriber
        .expect("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n", SOON)
        .await;
    cluster.down().await;
}

#[tokio::test]
async fn past_the_deadline_the_reader_is_closed_and_shown_nothing() {
    let args = vec![("proxy", "--release-deadline-ms=3000".to_owned())];
    let mut cluster = DevCluster::start(Options {
        args,
        ..Options::default()
    })
    .await;
    let (mut writer, mut reader) = (client(&cluster).await, client(&cluster).await);
    cluster.set_quorum_stopped(true);
    writer.send(&[b"SET", b"k", b"new"]).await;
    executed(&cluster, "k", "new").await;
    reader.send(&[b"GET", b"k"]).await;
    writer
        .closes_without_a_byte(Duration::from_secs(8), "the write")
        .await;
    reader
        .closes_without_a_byte(Duration::from_secs(8), "a read of it")
        .await;
    cluster.set_quorum_stopped(false);
    // The write was never acknowledged, so it may or may not survive. A read now returns only durable data.
    let mut later = client(&cluster).await;
    later.exchange(&[b"GET", b"k"], "$3\r\nnew\r\n", SOON).await;
    cluster.down().await;
}

/// The number of reads in one search for dirty reads in the normal test suite. `make hunt` sets its own number.
const READS: u64 = 100_000;
/// The number of faults that such a search injects.
const BLOWS: u64 = 7;

fn plan(shared: bool) -> Plan {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    Plan {
        seed: env_number("HUNT_SEED").unwrap_or(now.as_nanos() as u64),
        reads: env_number("HUNT_READS").unwrap_or(READS),
        blows: BLOWS,
        shared,
        unclear: true,
    }
}

#[tokio::test]
async fn no_reader_ever_sees_what_the_journal_does_not_hold() {
    hunt(plan(false)).await;
}

#[tokio::test]
async fn no_reader_of_those_who_share_ever_sees_what_the_journal_does_not_hold() {
    hunt(plan(true)).await;
}

#[tokio::test]
async fn no_clean_reader_ever_sees_what_the_journal_does_not_hold() {
    let unclear = false;
    hunt(Plan {
        unclear,
        ..plan(true)
    })
    .await;
}

#[test]
fn catches_readers_that_see_what_is_lost() {
    assert_catches(
        "no_reader_ever_sees_what_the_journal_does_not_hold",
        "hold_no_hold",
    );
}

#[test]
fn catches_readers_who_share_and_see_what_is_lost() {
    assert_catches(
        "no_reader_of_those_who_share_ever_sees_what_the_journal_does_not_hold",
        "hold_no_hold",
    );
}

#[test]
fn catches_clean_reads_that_do_not_ask_for_their_keys() {
    assert_catches(
        "no_clean_reader_ever_sees_what_the_journal_does_not_hold",
        "h21_keys_are_not_asked",
    );
}

#[test]
fn catches_connections_that_are_held_for_ever() {
    assert_catches(
        "past_the_deadline_the_reader_is_closed_and_shown_nothing",
        "no_deadline",
    );
}

#[test]
fn catches_reads_that_are_not_held() {
    assert_catches(
        "a_read_of_an_unacknowledged_write_is_held_until_the_quorum_returns",
        "hold_no_hold",
    );
}

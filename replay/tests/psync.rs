//! Stock redis-servers follow the journal through a replay. A replica needs only one full sync in its life.

use crate::common::journal::{FakeJournal, replid};
use crate::common::redis::{Redis, until};
use crate::common::{replay, until_full_syncs_reported};
use redoubt_env::planted::patience;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Appends a sample of a master's stream: single commands, two databases and a `MULTI`. Returns the tail.
fn write(journal: &FakeJournal, tag: &str) -> u64 {
    journal.append(&[
        &["SELECT", "0"],
        &["SET", &format!("a{tag}"), "1"],
        &["SET", &format!("b{tag}"), "2"],
    ]);
    journal.append(&[&["MULTI"], &["INCR", "count"], &["LPUSH", "list", tag], &["EXEC"]]);
    journal.append(&[&["SELECT", "3"], &["SET", &format!("c{tag}"), "3"], &["PING"]])
}

async fn assert_has_writes(redis: &Redis, tag: &str) {
    assert_eq!(redis.call(&["GET", &format!("a{tag}")]).await, "1");
    assert_eq!(redis.call(&["GET", &format!("b{tag}")]).await, "2");
    assert_eq!(redis.call(&["-n", "3", "GET", &format!("c{tag}")]).await, "3");
}

#[tokio::test]
async fn a_stock_server_is_fed_the_journal() {
    let (journal, node) = FakeJournal::promoted().await;
    write(&journal, "1");
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let redis = replay.replica().await;
    // The replica gets both the earlier and the later writes, under the newest replid.
    redis.wait_for_offset(write(&journal, "2")).await;
    assert_has_writes(&redis, "1").await;
    assert_has_writes(&redis, "2").await;
    assert_eq!(redis.call(&["GET", "count"]).await, "2");
    assert_eq!(redis.replication("master_replid").await, replid('b').to_string());
    until_full_syncs_reported(&journal, &redis, 1).await;
    let tail = write(&journal, "3");
    let is_reported = || {
        journal
            .reports()
            .iter()
            .any(|r| r.acked == tail && r.sent == tail && r.state == "online")
    };
    until("the acknowledged offset was told", async || is_reported()).await;
}

#[tokio::test]
async fn a_cut_link_continues_without_a_full_sync() {
    let (journal, node) = FakeJournal::promoted().await;
    let first = replay("127.0.0.1:0", &[&node]).await;
    let mut redis = first.replica().await;
    redis.wait_for_offset(write(&journal, "1")).await;

    // The replica closes the link.
    redis.call(&["CLIENT", "KILL", "TYPE", "MASTER"]).await;
    redis.wait_for_offset(write(&journal, "2")).await;
    assert_eq!((redis.full_syncs(), redis.partial_resyncs()), (1, 1));

    // The replay stops and starts again.
    let (address, port) = (first.address.clone(), first.port.clone());
    drop(first);
    until("the link is down", async || {
        redis.replication("master_link_status").await == "down"
    })
    .await;
    let tail = write(&journal, "3");
    let _second = replay(&address, &[&node]).await;
    redis.wait_for_offset(tail).await;
    assert_eq!((redis.full_syncs(), redis.partial_resyncs()), (1, 2));
    until_full_syncs_reported(&journal, &redis, 0).await;

    // The replica shuts down cleanly and starts again.
    redis
        .restart(&["--replicaof", &format!("127.0.0.1 {port}")])
        .await;
    redis.wait_for_offset(write(&journal, "4")).await;
    assert_has_writes(&redis, "4").await;
    assert_eq!(redis.call(&["GET", "count"]).await, "4");
    assert_eq!((redis.full_syncs(), redis.partial_resyncs()), (1, 3));
}

#[tokio::test]
async fn h15_promotions_with_or_without_writes_need_no_further_full_sync() {
    let (journal, node) = FakeJournal::promoted().await;
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let redis = replay.replica().await;
    let ended_b = write(&journal, "1");
    redis.wait_for_offset(ended_b).await;

    // This epoch never writes, but the replica must still learn its replid.
    journal.promote('c');
    let has_replid = async |digit| redis.replication("master_replid").await == replid(digit).to_string();
    until("the replica has the replid that wrote nothing", async || {
        has_replid('c').await
    })
    .await;
    // Another promotion follows, and its writes come at once.
    journal.promote('d');
    let tail = write(&journal, "2");
    until("the replica has the newest replid", async || {
        has_replid('d').await
    })
    .await;
    redis.wait_for_offset(tail).await;
    assert_has_writes(&redis, "2").await;
    assert_eq!((redis.full_syncs(), redis.partial_resyncs()), (1, 2));
    until_full_syncs_reported(&journal, &redis, 1).await;
    // The old replid ends exactly where the new one began. A later promotion of this replica depends on that.
    assert_eq!(redis.replication("master_replid2").await, replid('c').to_string());
    assert_eq!(
        redis.replication("second_repl_offset").await,
        (ended_b + 1).to_string()
    );

    // After a promotion, the server's previous replid is the journal's newest, and is valid up to the tail.
    redis.call(&["REPLICAOF", "NO", "ONE"]).await;
    assert_eq!(redis.replication("master_replid2").await, replid('d').to_string());
    assert_eq!(
        redis.replication("second_repl_offset").await,
        (tail + 1).to_string()
    );
}

#[tokio::test]
async fn h08_without_a_quorum_a_replica_waits_and_takes_no_full_sync() {
    let (journal, node) = FakeJournal::promoted().await;
    let replay = replay("127.0.0.1:0", &[&node]).await;
    write(&journal, "1");
    let redis = replay.replica().await;
    let tail = write(&journal, "2");
    redis.wait_for_offset(tail).await;

    // Simulate nodes that have restarted and have no quorum. They show fewer entries than they served before.
    journal.set_quorum(false);
    journal.set_visible_entries(Some(3));
    redis.call(&["CLIENT", "KILL", "TYPE", "MASTER"]).await;
    // At this step of the handshake, a stock server tolerates a silent master for 5 s. Wait longer than that.
    tokio::time::sleep(Duration::from_secs(7)).await;
    assert_eq!(redis.replication("master_link_status").await, "down");
    assert_eq!(redis.full_syncs(), 1);
    assert!(
        !redis.log().contains("Master did not reply to PSYNC"),
        "newlines kept the replica waiting"
    );

    journal.set_visible_entries(None);
    journal.set_quorum(true);
    redis.wait_for_offset(tail).await;
    redis.wait_for_offset(write(&journal, "3")).await;
    assert_has_writes(&redis, "3").await;
    assert_eq!((redis.full_syncs(), redis.partial_resyncs()), (1, 1));
}

#[tokio::test]
async fn h07_a_damaged_record_is_read_from_another_node() {
    let journal = FakeJournal::new('a');
    // Each node has a different damaged record, so the reader must switch nodes, whichever node it starts with.
    let (one, two) = (
        journal.node("journal-1", Some(1)).await,
        journal.node("journal-2", Some(4)).await,
    );
    journal.promote('b');
    write(&journal, "1");
    let replay = replay("127.0.0.1:0", &[&one, &two]).await;
    let redis = replay.replica().await;
    for tag in ["2", "3", "4"] {
        redis.wait_for_offset(write(&journal, tag)).await;
        assert_has_writes(&redis, tag).await;
    }
    assert!(
        one.damage_sent() + two.damage_sent() > 0,
        "no node sent its bad record: this proves nothing"
    );
    assert_eq!(redis.full_syncs(), 1);
}

#[tokio::test]
async fn a_foreign_replica_takes_a_full_sync() {
    let (journal, node) = FakeJournal::promoted().await;
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let redis = Redis::start(&[]).await;
    redis.call(&["SET", "stale", "1"]).await;
    redis.call(&["REPLICAOF", "127.0.0.1", &replay.port]).await;
    redis.wait_for_offset(write(&journal, "1")).await;
    assert_has_writes(&redis, "1").await;
    assert_eq!(redis.call(&["EXISTS", "stale"]).await, "0");
}

#[tokio::test]
async fn garbage_on_the_port_does_not_disturb_a_replica() {
    let (journal, node) = FakeJournal::promoted().await;
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let redis = replay.replica().await;
    let deep = "*1\r\n".repeat(100_000);
    let garbage: [&[u8]; 7] = [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"*1000000000\r\n",
        b"*3\r\n$5\r\nPSYNC\r\n$999999999\r\n",
        b"*3\r\n$5\r\nPSYNC\r\n$3\r\nabc\r\n$3\r\nxyz\r\n",
        b"\x00\xff\x16\x03\x01*$-:",
        deep.as_bytes(),
        b"*1\r\n$4\r\nSYNC\r\n",
    ];
    for bytes in garbage {
        let mut conn = tokio::net::TcpStream::connect(&replay.address).await.unwrap();
        // The replay may close the connection before all bytes are written.
        let _ = conn.write_all(bytes).await;
        let _ = conn.shutdown().await;
        let mut reply = Vec::new();
        let ended =
            tokio::time::timeout(patience(Duration::from_secs(5)), conn.read_to_end(&mut reply)).await;
        assert!(
            ended.is_ok(),
            "not closed after {:?}",
            String::from_utf8_lossy(&bytes[..bytes.len().min(40)])
        );
        assert!(!reply.starts_with(b"+FULLRESYNC"));
    }
    redis.wait_for_offset(write(&journal, "1")).await;
    assert_eq!((redis.full_syncs(), redis.partial_resyncs()), (1, 0));
}

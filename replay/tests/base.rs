//! Tests the full sync of a stock replica from the journal's base, which is an RDB snapshot of the dataset.

use crate::common::bases::{Fault, base_at_tail};
use crate::common::journal::{FakeJournal, replid};
use crate::common::redis::{Redis, until};
use crate::common::{replay, until_full_syncs_reported};
use redoubt_types::limits::BASE_CHUNK_BYTES;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Writes keys of several types to database 3, which stays selected. The keys are large enough that an RDB file with them spans several
/// chunks. Returns the journal's tail.
fn write_keys(journal: &FakeJournal) -> u64 {
    journal.append(&[&["SELECT", "3"]]);
    let noise = |i: u64| format!("{:x}", i.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_pow(7));
    for i in 0..200 {
        let large = (0..512).map(|n| noise(i * 512 + n)).collect::<String>();
        journal.append(&[
            &["SET", &format!("k{i}"), &large],
            &["RPUSH", "list", &format!("e{i}")],
            &["SET", &format!("t{i}"), "v", "PXAT", "33000000000000"],
        ]);
    }
    journal.append(&[&["INCR", "count"]])
}

/// Takes an RDB snapshot of `redis`, and makes it the journal's base at the journal's current tail. Then trims the stream before that base.
async fn compact(journal: &FakeJournal, redis: &Redis) {
    let rdb = redis.rdb().await;
    assert!(rdb.len() > 4 * BASE_CHUNK_BYTES, "{} bytes", rdb.len());
    let base = base_at_tail(journal, &rdb);
    journal.trim(base.at().get());
    journal.bases.set(base, rdb);
}

async fn digest(redis: &Redis) -> String {
    redis.call(&["DEBUG", "DIGEST"]).await
}

const DEBUG: [&str; 2] = ["--enable-debug-command", "local"];

#[tokio::test]
async fn h19_a_replica_from_a_base_equals_a_replica_from_the_stream() {
    let (journal, node) = FakeJournal::promoted().await;
    let at = write_keys(&journal);
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let master = format!("127.0.0.1 {}", replay.port);
    let args = ["--replicaof", &master, DEBUG[0], DEBUG[1]];
    let first = Redis::start(&args).await;
    first.wait_for_offset(at).await;
    compact(&journal, &first).await;
    journal.promote('c');
    let second = Redis::start(&args).await;
    second.wait_for_offset(at).await;
    // The next command runs in the database that was selected before the base.
    let tail = journal.append(&[&["SET", "after", "1"], &["APPEND", "k7", "tail"]]);
    for redis in [&first, &second] {
        redis.wait_for_offset(tail).await;
        assert_eq!(redis.call(&["-n", "3", "GET", "after"]).await, "1");
        assert_eq!(redis.replication("master_replid").await, replid('c').to_string());
    }
    assert_eq!(digest(&first).await, digest(&second).await);
    assert_eq!(
        second.call(&["-n", "3", "PEXPIRETIME", "t9"]).await,
        "33000000000000"
    );
    assert_eq!((second.full_syncs(), first.full_syncs()), (1, 1));
    until_full_syncs_reported(&journal, &second, 1).await;
}

#[tokio::test]
async fn h16_a_base_that_is_damaged_or_gone_midway_never_looks_whole() {
    let (journal, node) = FakeJournal::promoted().await;
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let first = replay.replica().await;
    first.wait_for_offset(write_keys(&journal)).await;
    compact(&journal, &first).await;
    for fault in [Fault::Corrupt, Fault::Gone] {
        journal.bases.set_fault(Some(fault));
        let before = journal.bases.downloads();
        let mut conn = tokio::net::TcpStream::connect(&replay.address).await.unwrap();
        conn.write_all(b"REPLCONF capa psync2\r\nPSYNC ? -1\r\n")
            .await
            .unwrap();
        let (mut got, mut buf) = (Vec::new(), [0; 65536]);
        let read = async {
            loop {
                match conn.read(&mut buf).await {
                    Ok(0) | Err(_) => break,
                    Ok(n) => got.extend_from_slice(&buf[..n]),
                }
            }
        };
        tokio::time::timeout(Duration::from_secs(60), read)
            .await
            .expect("the link is closed");
        let base = journal.bases.current().unwrap();
        assert!(journal.bases.downloads() > before);
        let head = format!("+FULLRESYNC {} {}\r\n${}\r\n", replid('b'), base.at(), base.bytes);
        let at = got
            .windows(head.len())
            .position(|w| w == head.as_bytes())
            .expect("a full sync");
        let bytes_received = (got.len() - at - head.len()) as u64;
        assert!(
            bytes_received < base.bytes,
            "{fault:?}: {bytes_received} of {} bytes",
            base.bytes
        );
    }
    // A stock replica retries until it gets an intact base.
    let second = replay.replica().await;
    let before = journal.bases.downloads();
    until("it has asked twice", async || {
        journal.bases.downloads() > before + 1
    })
    .await;
    assert_eq!(second.call(&["DBSIZE"]).await, "0");
    journal.bases.set_fault(None);
    second.wait_for_offset(journal.tail_position().1).await;
    assert_eq!(second.call(&["-n", "3", "GET", "count"]).await, "1");
}

#[tokio::test]
async fn h24_an_unloadable_base_is_refused_before_the_replica_drops_its_data() {
    let (journal, node) = FakeJournal::promoted().await;
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let first = replay.replica().await;
    first.wait_for_offset(write_keys(&journal)).await;
    let rdb = first.rdb().await;
    let mut base = base_at_tail(&journal, &rdb);
    (base.rdb_version, base.server) = (12, "redis 7.4.1".to_owned());
    journal.bases.set(base, rdb);
    let request_full_sync = async |version: &str| {
        let mut conn = tokio::net::TcpStream::connect(&replay.address).await.unwrap();
        let request = format!("REPLCONF capa psync2\r\n{version}PSYNC ? -1\r\n");
        conn.write_all(request.as_bytes()).await.unwrap();
        let mut text = String::new();
        while !text.contains("+FULLRESYNC") && !text.contains("-NOMASTERLINK") {
            let mut buf = [0; 512];
            let n = conn.read(&mut buf).await.unwrap();
            assert!(n > 0, "{text}");
            text.push_str(&String::from_utf8_lossy(&buf[..n]));
        }
        text
    };
    let text = request_full_sync("REPLCONF version 8.1.1\r\n").await;
    assert!(
        text.contains("-NOMASTERLINK") && text.contains("redis 7.4.1") && text.contains("8.1.1"),
        "{text}"
    );
    assert!(request_full_sync("").await.contains("+FULLRESYNC"));
}

#[tokio::test]
async fn a_replica_keeps_its_data_when_the_base_is_unavailable() {
    let (journal, node) = FakeJournal::promoted().await;
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let first = replay.replica().await;
    first.wait_for_offset(write_keys(&journal)).await;
    // No node has this base, and the stream before it is trimmed.
    let mut base = base_at_tail(&journal, &first.rdb().await);
    base.name.checksum ^= 1;
    let at = base.at().get();
    first.call(&["REPLICAOF", "NO", "ONE"]).await;
    first.call(&["SET", "own", "1"]).await;
    journal.bases.set(base, Vec::new());
    journal.trim(at);
    let master = ["REPLICAOF", "127.0.0.1", &replay.port];
    first.call(&master).await;
    until("it was refused", async || first.log().contains("NOMASTERLINK")).await;
    assert_eq!(first.call(&["GET", "own"]).await, "1");
}

//! Tests the exact bytes on a replication link, with a replica made of a raw socket.

use crate::common::journal::{FakeJournal, replid};
use crate::common::redis::until;
use crate::common::{RunningReplay, replay};
use redoubt_env::planted::patience;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A replica that is only a socket.
struct RawReplica(TcpStream);

impl RawReplica {
    /// Connects, runs the handshake and sends PSYNC.
    async fn connect(replay: &RunningReplay, psync: &str) -> RawReplica {
        let mut raw = RawReplica(TcpStream::connect(&replay.address).await.unwrap());
        for (line, reply) in [
            ("PING", "+PONG"),
            ("REPLCONF listening-port 7777", "+OK"),
            ("REPLCONF capa eof capa psync2", "+OK"),
        ] {
            raw.0.write_all(format!("{line}\r\n").as_bytes()).await.unwrap();
            assert_eq!(raw.read_line().await, reply);
        }
        raw.0
            .write_all(format!("PSYNC {psync}\r\n").as_bytes())
            .await
            .unwrap();
        raw
    }

    async fn read_line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            line.push(self.0.read_u8().await.unwrap());
        }
        String::from_utf8(line).unwrap().trim().to_owned()
    }

    /// Reads the `+FULLRESYNC` reply and the empty base.
    async fn expect_base(&mut self, digit: char) {
        assert_eq!(self.read_line().await, format!("+FULLRESYNC {} 0", replid(digit)));
        assert_eq!(self.read_line().await, "$18");
        self.expect_bytes(b"REDIS0009").await;
        self.0.read_exact(&mut [0; 9]).await.unwrap();
    }

    async fn expect_bytes(&mut self, expected: &[u8]) {
        let mut got = vec![0; expected.len()];
        self.0.read_exact(&mut got).await.unwrap();
        assert!(got == expected, "the stream's bytes differ");
    }

    /// Asserts that nothing arrives for `d`.
    async fn expect_silence(&mut self, d: Duration) {
        let mut byte = [0];
        let read = tokio::time::timeout(d, self.0.read(&mut byte)).await;
        assert!(read.is_err(), "got {read:?} {byte:?}");
    }

    /// Asserts that the link closes without another byte.
    async fn expect_close(&mut self) {
        let mut rest = Vec::new();
        let closed =
            tokio::time::timeout(patience(Duration::from_secs(5)), self.0.read_to_end(&mut rest)).await;
        closed.expect("the link was not closed").unwrap();
        assert_eq!(rest, b"");
    }
}

#[tokio::test]
async fn h15_a_link_adds_no_bytes_and_closes_where_its_replid_ends() {
    let (journal, node) = FakeJournal::promoted().await;
    journal.append(&[&["SELECT", "0"], &["SET", "a", "1"]]);
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let mut raw = RawReplica::connect(&replay, "? -1").await;
    raw.expect_base('b').await;
    raw.expect_bytes(&journal.bytes()).await;
    // Wait longer than any keepalive interval, including a master's PING every second.
    raw.expect_silence(Duration::from_millis(3500)).await;
    let (before, middle) = (
        journal.bytes().len(),
        journal.append(&[&["SET", "b", "2"]]) as usize,
    );
    journal.promote('c');
    journal.append(&[&["SET", "c", "3"]]);
    raw.expect_bytes(&journal.bytes()[before..middle]).await;
    raw.expect_close().await;

    // The replica reconnects at the offset where its replid ends, and continues with the newest replid.
    let mut raw = RawReplica::connect(&replay, &format!("{} {}", replid('b'), middle + 1)).await;
    assert_eq!(raw.read_line().await, format!("+CONTINUE {}", replid('c')));
    raw.expect_bytes(&journal.bytes()[middle..]).await;
    raw.expect_silence(Duration::from_millis(1500)).await;
}

#[tokio::test]
async fn h15_a_full_sync_goes_through_all_replids_under_the_newest() {
    let journal = FakeJournal::new('a');
    let node = journal.node("journal-1", None).await;
    for digit in ['b', 'c', 'd'] {
        journal.promote(digit);
        journal.append(&[&["SET", "k", "v"]]);
    }
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let mut raw = RawReplica::connect(&replay, "? -1").await;
    raw.expect_base('d').await;
    raw.expect_bytes(&journal.bytes()).await;
    raw.expect_silence(Duration::from_millis(300)).await;
}

#[tokio::test]
async fn a_replica_outside_the_journals_history_takes_a_full_sync() {
    let (journal, node) = FakeJournal::promoted().await;
    let end_of_b = journal.append(&[&["SET", "k", "v"]]);
    journal.promote('c');
    let tail = journal.append(&[&["SET", "k", "w"]]);
    let replay = replay("127.0.0.1:0", &[&node]).await;
    // The first request asks for an offset after the end of its replid. The second asks for an offset beyond the tail. The third names an
    // unknown replid.
    for (digit, next) in [('b', end_of_b + 2), ('c', tail + 2), ('e', 1)] {
        let mut raw = RawReplica::connect(&replay, &format!("{} {next}", replid(digit))).await;
        raw.expect_base('c').await;
    }
    let mut raw = RawReplica::connect(&replay, &format!("{} {}", replid('c'), tail + 1)).await;
    assert_eq!(raw.read_line().await, format!("+CONTINUE {}", replid('c')));
}

#[tokio::test]
async fn a_stalled_replica_causes_only_bounded_read_ahead() {
    let (journal, node) = FakeJournal::promoted().await;
    let value = "x".repeat(64 * 1024 - 100);
    for _ in 0..1000 {
        journal.append(&[&["SET", "k", &value]]);
    }
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let mut raw = RawReplica::connect(&replay, "? -1").await;
    raw.expect_base('b').await;
    let mut sent = 0;
    // Wait until the node sends no more entries.
    loop {
        tokio::time::sleep(Duration::from_millis(700)).await;
        if std::mem::replace(&mut sent, node.entries_sent()) == node.entries_sent() {
            break;
        }
    }
    // The journal holds 64 MB. The replay may read only enough to fill two socket buffers, two flow-control windows and one prefetch queue.
    assert!(
        sent < 700,
        "{sent} entries of 64 KB were read for a replica that takes none"
    );
    raw.expect_bytes(&journal.bytes()).await;
}

#[tokio::test]
async fn many_replicas_are_served_and_forgotten_when_they_disconnect() {
    let (journal, node) = FakeJournal::promoted().await;
    journal.append(&[&["SET", "k", "v"]]);
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let mut replicas = Vec::new();
    for _ in 0..50 {
        replicas.push(RawReplica::connect(&replay, "? -1").await);
    }
    for raw in &mut replicas {
        raw.expect_base('b').await;
        raw.expect_bytes(&journal.bytes()).await;
    }
    until(
        "one report of all full syncs",
        async || matches!(&journal.reports()[..], [report] if report.full_syncs == 50),
    )
    .await;
    assert_eq!(journal.reports()[0].address, "127.0.0.1:7777");
    drop(replicas);
    until("none is told", async || journal.reports().is_empty()).await;
}

#[tokio::test]
async fn idle_connections_are_bounded_in_number_and_time() {
    let (_journal, node) = FakeJournal::promoted().await;
    let replay = replay("127.0.0.1:0", &[&node]).await;
    let connect = async || TcpStream::connect(&replay.address).await.unwrap();
    let closed_within = async |conn: &mut TcpStream, d| {
        let read = tokio::time::timeout(d, conn.read(&mut [0])).await;
        matches!(read, Ok(Ok(0) | Err(_)))
    };
    let mut idle = Vec::new();
    for _ in 0..256 {
        idle.push(connect().await);
    }
    assert!(
        closed_within(&mut connect().await, patience(Duration::from_secs(2))).await,
        "one more is too many"
    );
    // The oldest connection is still open, so the handshake's deadline has not closed the newest.
    assert!(!closed_within(&mut idle[0], Duration::from_millis(300)).await);
    // Idle connections time out, so the replay can accept new connections again.
    assert!(
        closed_within(&mut idle[255], patience(Duration::from_secs(12))).await,
        "the handshake has a deadline"
    );
    let mut raw = RawReplica::connect(&replay, "? -1").await;
    raw.expect_base('b').await;
}

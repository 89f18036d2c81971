//! Tests H1 and H3 with real processes: only one writer may append, and a transaction larger than any buffer stays atomic.

use futures_util::future::join_all;
use redoubt_client::{AppendError, Grant, Position, WriterError};
use redoubt_resp::stream::encode_command;
use redoubt_tests::{
    DevCluster, Options, RawClient, TokenWriters, append_start, eventually, query, read_journal_bytes,
    wait_equal,
};
use redoubt_types::{HolderId, WallTime};
use rustix::process::Signal;
use std::time::{Duration, Instant};

/// How many bytes of a transaction are in the journal when the test kills its writer. This is more than a writer may have in flight.
const MIDWAY: u64 = 8 << 20;

async fn position(cluster: &DevCluster) -> Position {
    let described = cluster.journal().describe(Duration::from_secs(20)).await;
    described.expect("a quorum").position
}

/// Returns as soon as [`MIDWAY`] bytes after `start` are journalled.
async fn until_midway(cluster: &DevCluster, start: u64) {
    let (journal, leader) = (cluster.journal(), cluster.leader().await);
    let leader = cluster.component(&leader).address;
    let end = Instant::now() + Duration::from_secs(60);
    loop {
        let described = journal.describe_node(&leader, false).await;
        let position = described.expect("the leader describes the journal").position;
        if position.pending_end.get() >= start + MIDWAY {
            return;
        }
        assert!(Instant::now() < end, "no fragments come: {position:?}");
    }
}

/// Asserts that the journal holds the fragments of the killed writer's unfinished transaction, and serves none of them to readers.
async fn assert_unfinished(cluster: &DevCluster) {
    let position = position(cluster).await;
    let bytes = read_journal_bytes(&cluster.journal()).await;
    assert!(
        position.pending_end.get() >= position.tail.get() + MIDWAY,
        "the writer was not killed between fragments: {position:?}"
    );
    assert_eq!(bytes.len() as u64, position.tail.get());
}

/// Starts a killed process. The supervisor must not do that earlier, because the next proxy ends the unfinished transaction.
async fn start_again(cluster: &DevCluster, name: &str) {
    cluster.dev("stop", name).await;
    cluster.dev("start", name).await;
}

/// Asserts that the master, the replica and a server rebuilt from the journal alone are equal and hold all acknowledged tokens. Every h03
/// test ends with this check.
async fn assert_all_kept(cluster: &DevCluster, tokens: TokenWriters) {
    let outcome = tokens.stop().await;
    assert!(outcome.acked_count() > 0);
    let mut master = cluster.connect("master-1").await;
    let mut replica = cluster.connect("replica-1").await;
    wait_equal(&mut master, &mut replica).await;
    let fresh = cluster.rebuild_new_server().await;
    let mut fresh = fresh.connect().await;
    wait_equal(&mut master, &mut fresh).await;
    outcome.assert_kept_by(&mut fresh).await;
}

#[tokio::test]
async fn h03_a_value_of_100_mb_survives_its_proxy_killed_between_fragments() {
    const BYTES: usize = 100 << 20;
    let mut cluster = DevCluster::start(Options::default().restart("never")).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 2, "h03");
    tokens.wait_for_progress(20, Duration::from_secs(20)).await;
    let before = position(&cluster).await.tail.get();
    let full_syncs = cluster.full_syncs();

    let mut writer = RawClient::connect(cluster.port("proxy-1")).await;
    let sending = tokio::spawn(async move {
        let sent = writer.send(&[b"SET", b"big", &vec![b'x'; BYTES]]).await;
        (writer, sent)
    });
    until_midway(&cluster, before).await;
    cluster.kill("proxy-1");
    assert_unfinished(&cluster).await;
    let (mut writer, _) = sending.await.expect("no panic");
    let description = "the value, before it was journalled";
    writer
        .assert_closed_without_data(Duration::from_secs(5), description)
        .await;

    // The server still runs and has the value, so the new proxy captures it from there.
    start_again(&cluster, "proxy-1").await;
    tokens.wait_for_progress(20, Duration::from_secs(90)).await;
    let mut master = cluster.connect("master-1").await;
    let held: usize = query(&mut master, ("STRLEN", "big")).await;
    assert_eq!(held, BYTES);
    assert_eq!(cluster.full_syncs(), full_syncs, "a live master was fed anew");
    assert_all_kept(&cluster, tokens).await;
    cluster.down().await;
}

#[tokio::test]
async fn h03_a_huge_transaction_stays_atomic_when_its_writer_dies_midway() {
    const COMMANDS: usize = 6000;
    let mut cluster = DevCluster::start(Options::default().restart("never")).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 2, "h03");
    tokens.wait_for_progress(20, Duration::from_secs(20)).await;
    let before = position(&cluster).await.tail.get();

    let mut writer = RawClient::connect(cluster.port("proxy-1")).await;
    let sending = tokio::spawn(async move {
        let value = vec![b'x'; 10 * 1024];
        writer.send(&[b"MULTI"]).await;
        for n in 0..COMMANDS {
            writer
                .send(&[b"RPUSH", b"huge", format!("{n}:").as_bytes(), &value])
                .await;
        }
        writer.send(&[b"EXEC"]).await;
        writer
    });
    until_midway(&cluster, before).await;
    cluster.kill("proxy-1");
    cluster.kill("master-1");
    assert_unfinished(&cluster).await;
    drop(sending.await.expect("no panic"));

    // The server has lost the transaction, and the journal never had all of it.
    start_again(&cluster, "master-1").await;
    start_again(&cluster, "proxy-1").await;
    tokens.wait_for_progress(20, Duration::from_secs(90)).await;
    let mut master = cluster.connect("master-1").await;
    let held: usize = query(&mut master, ("LLEN", "huge")).await;
    assert_eq!(held, 0, "a part of a transaction is there");
    let position = position(&cluster).await;
    assert!(
        position.pending_end.get() < position.tail.get() + MIDWAY,
        "{position:?}"
    );
    assert_all_kept(&cluster, tokens).await;
    cluster.down().await;
}

/// Lets sixteen writers request the next epoch at the same time. Returns the writers whose request was granted.
async fn race(cluster: &DevCluster, lease: Duration) -> Vec<(HolderId, Grant)> {
    let racers = (1..=16).map(|n| {
        let journal = cluster.journal();
        async move {
            let holder = HolderId::new(1000 + n).unwrap();
            // Each writer opens its own connection before the race begins.
            journal.describe(Duration::from_secs(10)).await.expect("a quorum");
            tokio::task::yield_now().await;
            let granted = journal
                .acquire(holder, "racer", lease, Duration::from_secs(10))
                .await;
            match granted {
                Ok(grant) => Some((holder, grant)),
                Err(WriterError::LeaseHeld { .. } | WriterError::LeaseRenewed) => None,
                Err(e) => panic!("an acquisition failed otherwise: {e}"),
            }
        }
    });
    join_all(racers).await.into_iter().flatten().collect()
}

#[tokio::test]
async fn h01_a_race_for_the_epoch_has_a_single_winner() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 2, "h01");
    tokens.wait_for_progress(50, Duration::from_secs(20)).await;
    cluster.signal("proxy-1", Signal::STOP);
    let journal = cluster.journal();
    let leader = cluster.component(&cluster.leader().await).address;
    eventually("the lease lapses", Duration::from_secs(20), || async {
        let described = journal.describe_node(&leader, true).await;
        match described.map(|d| d.writer.lease_remaining) {
            Ok(Some(Duration::ZERO)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;

    let mut epochs = Vec::new();
    for round in 0..5 {
        let granted = race(&cluster, Duration::from_secs(30)).await;
        let winners: Vec<_> = granted
            .iter()
            .map(|(holder, grant)| (holder, grant.epoch))
            .collect();
        assert_eq!(
            winners.len(),
            1,
            "round {round}: one lease at a time, and one there is: {winners:?}"
        );
        let (holder, grant) = &granted[0];
        assert!(epochs.last().is_none_or(|last: &Grant| last.epoch < grant.epoch));
        epochs.push(grant.clone());
        journal
            .release(grant.epoch, *holder, None, Duration::from_secs(10))
            .await
            .expect("released");
    }
    // An earlier epoch may no longer write, even at the right offset.
    let old = &epochs[0];
    let start = append_start(old);
    let mut bytes = bytes::BytesMut::new();
    encode_command(&[b"SET", b"stolen", b"1"], &mut bytes);
    let mut appender = journal.appender(start);
    appender.push(bytes.freeze(), WallTime::from_ms(1));
    match appender.next().await {
        Err(AppendError::Fenced(_)) => {}
        other => panic!("a fenced epoch wrote: {other:?}"),
    }

    cluster.signal("proxy-1", Signal::CONT);
    tokens.wait_for_progress(50, Duration::from_secs(60)).await;
    let outcome = tokens.stop().await;
    let fresh = cluster.rebuild_new_server().await;
    let mut fresh = fresh.connect().await;
    outcome.assert_kept_by(&mut fresh).await;
    let stolen: bool = query(&mut fresh, ("EXISTS", "stolen")).await;
    assert!(!stolen);
    cluster.down().await;
}

//! Tests H14 with real processes: a proxy that was suspended until after its lease expired returns no stale data, even if its clock is
//! wrong.

use redoubt_client::{Client, ClientConfig};
use redoubt_env::Env;
use redoubt_tests::{
    DevCluster, Options, PausePoint, RawClient, assert_catches, config_set, eventually, take_over_and_write,
    try_connect, try_query, wait_for_log_with_all,
};
use redoubt_types::JournalName;
use rustix::process::Signal;
use std::time::{Duration, Instant};

const DEADLINE: Duration = Duration::from_secs(10);

#[tokio::test]
async fn h14_a_proxy_stopped_past_its_lease_releases_no_read() {
    assert_no_read_after_a_pause("lease", None).await;
}

#[tokio::test]
async fn h14_a_proxy_whose_clock_stood_still_in_a_pause_releases_no_read() {
    assert_no_read_after_a_pause("quorum", Some(PausePoint::new("clock_loses"))).await;
}

/// Suspends a proxy until another cell has written. If `clock` is given, the proxy's clock stops too.
async fn assert_no_read_after_a_pause(reads: &str, clock: Option<PausePoint>) {
    let options = Options::default()
        .bugs(clock.as_ref().map_or("", PausePoint::planted))
        .arg("proxy", format!("--reads={reads}"));
    let mut cluster = DevCluster::start(options).await;
    let port = cluster.port("proxy-1");
    // Keep the server's offset constant while the proxy is suspended. The read then depends on no uncommitted data, so only the check of
    // the lease can stop the proxy from replying.
    let mut master = cluster.connect("master-1").await;
    config_set(&mut master, "repl-ping-replica-period", "3600").await;
    let mut reader = RawClient::connect(port).await;
    reader.send(&[b"SET", b"k", b"old"]).await;
    reader.expect("+OK\r\n", DEADLINE).await;
    reader.exchange(&[b"GET", b"k"], "$3\r\nold\r\n", DEADLINE).await;

    let (proxy, stopped) = (cluster.signal("proxy-1", Signal::STOP), Instant::now());
    assert!(reader.send(&[b"GET", b"k"]).await);
    take_over_and_write(&cluster.journal(), b"k", b"new").await;
    // Suspend the nodes, so that the proxy can't learn that a higher epoch has fenced it. The proxy must not reply to the read, because it
    // can't be sure that it is still the writer.

    cluster.signal_nodes(Signal::STOP);
    if let Some(clock) = &clock {
        clock.set_clock_behind(proxy, stopped.elapsed());
    }
    cluster.signal("proxy-1", Signal::CONT);
    reader
        .assert_silent(Duration::from_secs(3), "a read that may be of the past")
        .await;
    cluster.signal_nodes(Signal::CONT);
    // The proxy repeats the read in its next epoch. It closes the client instead if the release deadline has passed.
    let reply = reader
        .read(Duration::from_secs(20))
        .await
        .expect("a reply or a close");
    assert!(
        reply.is_empty() || reply == b"$3\r\nnew\r\n",
        "a read under an epoch that was fenced was released: {reply:?}"
    );
    wait_for_log_with_all(
        &["the session ended", "fenced: epoch"],
        Duration::from_secs(5),
        || cluster.log("proxy-1"),
    )
    .await;

    // The proxy acquires the next epoch by itself, and reads then return the other cell's write.
    eventually("a read through the proxy", Duration::from_secs(60), || async {
        let mut conn = try_connect(port).await?;
        let read: String = try_query(&mut conn, ("GET", "k")).await?;
        assert_eq!(read, "new");
        redis::RedisResult::Ok(())
    })
    .await;
    cluster.wait_for_replica().await;
    cluster.down().await;
}

#[test]
fn catches_a_lease_that_is_believed_after_a_pause() {
    assert_catches(
        "h14_a_proxy_whose_clock_stood_still_in_a_pause_releases_no_read",
        "h14_quorum_reads_by_lease",
    );
}

#[tokio::test]
async fn h14_a_leader_that_was_deposed_confirms_no_writer() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let journal = cluster.journal();
    let described = journal.describe(DEADLINE).await.expect("a quorum");
    let (epoch, holder) = described
        .writer
        .epoch
        .zip(described.writer.holder)
        .expect("the proxy writes");
    let confirmed = journal.confirm_writer(epoch, holder, DEADLINE).await;
    confirmed.expect("it is still the writer");

    let leader = cluster.leader().await;
    cluster.signal("proxy-1", Signal::STOP);
    cluster.signal(&leader, Signal::STOP);
    take_over_and_write(&journal, b"k", b"new").await;
    let refused = journal.confirm_writer(epoch, holder, DEADLINE).await;
    refused.expect_err("another one writes");

    // The old leader does not know about its successor, and no other node can inform it.
    let others = cluster.other_nodes(&leader);
    for node in &others {
        cluster.signal(node, Signal::STOP);
    }
    cluster.signal(&leader, Signal::CONT);
    let config = ClientConfig {
        endpoints: vec![cluster.component(&leader).address],
        journal: JournalName::default(),
        // Without the cluster id, the client would first wait for a quorum to confirm the id, and would never send the request.
        cluster: Some(described.cluster),
    };
    let old_leader_client = Client::new(Env::real(), config);
    let confirmation = old_leader_client
        .confirm_writer(epoch, holder, Duration::from_secs(4))
        .await;
    confirmation.expect_err("one node is no quorum");
    for node in others.iter().map(String::as_str).chain(["proxy-1"]) {
        cluster.signal(node, Signal::CONT);
    }
    cluster.down().await;
}

#[test]
fn catches_a_leader_that_confirms_a_writer_without_a_quorum() {
    assert_catches(
        "h14_a_leader_that_was_deposed_confirms_no_writer",
        "h14_leader_vouches_alone",
    );
}

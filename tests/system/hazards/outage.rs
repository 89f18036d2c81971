//! Tests H38 with real processes: while the journal does not commit, no new write reaches the server, and no abandoned request runs later.

use futures_util::future::join_all;
use redoubt_tests::{DevCluster, Options, RawClient, exec, query, wait_for_log};
use std::time::Duration;
use tokio::time::Instant;

const SOON: Duration = Duration::from_secs(60);
/// The default timeout of redis-rb.
const TIMEOUT: Duration = Duration::from_secs(1);
const JOBS: i64 = 200;
const HOLDS_WRITES: &str = "the proxy holds new writes back";

/// Sends `command` until `end`, and reconnects after each timeout. Returns the number of replies.
async fn retry_until(port: u16, command: &[&[u8]], end: Instant) -> i64 {
    let mut replies = 0;
    while Instant::now() < end {
        let mut client = RawClient::connect(port).await;
        client.send(command).await;
        replies += i64::from(client.read(TIMEOUT).await.is_some_and(|reply| !reply.is_empty()));
    }
    replies
}

/// Runs one client of each kind at the cell and at the front, through an outage of this length.
async fn assert_few_commands_are_in_doubt(outage: Duration) {
    let cluster = DevCluster::start(Options::default().replicas(0).front()).await;
    let mut admin = cluster.connect("front-1").await;
    let mut clients = Vec::new();
    for proxy in ["proxy-1", "front-1"] {
        for (name, timeout) in [("LPOP", ""), ("BLPOP", " 5"), ("INCR", "")] {
            let key = format!("{name}-{proxy}");
            if name != "INCR" {
                exec(&mut admin, ("RPUSH", &key, Vec::from_iter(0..JOBS))).await;
            }
            clients.push((cluster.port(proxy), format!("{name} {key}{timeout}"), key));
        }
    }
    cluster.set_quorum_stopped(true);
    let end = Instant::now() + outage;
    let retries = clients.iter().map(|(port, command, _)| async move {
        retry_until(*port, &Vec::from_iter(command.split(' ').map(str::as_bytes)), end).await
    });
    assert_eq!(join_all(retries).await, [0; 6], "replies without a quorum");
    cluster.set_quorum_stopped(false);

    cluster.client_with_key(SOON).await;
    let mut server = cluster.connect("master-1").await;
    for (_, command, key) in clients {
        let in_doubt = match command.starts_with("INCR") {
            true => query::<Option<i64>>(&mut server, ("GET", &key))
                .await
                .unwrap_or(0),
            false => JOBS - query::<i64>(&mut server, ("LLEN", &key)).await,
        };
        assert!(
            in_doubt <= 2,
            "{command} has run {in_doubt} times without a reply"
        );
    }
}

#[tokio::test]
async fn h38_a_client_that_retries_during_an_outage_leaves_at_most_two_commands_in_doubt() {
    assert_few_commands_are_in_doubt(Duration::from_secs(6)).await;
}

#[tokio::test]
async fn h38_an_outage_of_a_minute_leaves_no_more_commands_in_doubt() {
    assert_few_commands_are_in_doubt(Duration::from_secs(60)).await;
}

#[tokio::test]
async fn h38_a_waiting_write_runs_after_the_outage_unless_its_client_has_closed() {
    // The second limit turns backpressure on, so that every request waits.
    for limit in ["32MiB", "64KiB"] {
        let flags = format!("--uncommitted-bytes-max={limit} --release-deadline-ms=120000");
        let cluster = DevCluster::start(Options::default().replicas(0).flags("proxy", &flags)).await;
        let (mut first, mut patient) = (
            cluster.client_with_key(SOON).await,
            cluster.client_with_key(SOON).await,
        );
        let mut leaving = Vec::new();
        for is_dedicated in [false, true, false, true] {
            let mut client = cluster.client_with_key(SOON).await;
            if is_dedicated {
                client.exchange(&[b"WATCH", b"k"], "+OK\r\n", SOON).await;
            }
            leaving.push(client);
        }
        cluster.set_quorum_stopped(true);
        first.send(&[b"SET", b"k", &[b'v'; 100_000]]).await;
        wait_for_log(HOLDS_WRITES, SOON, || cluster.log("proxy-1")).await;

        patient.send(&[b"INCR", b"n"]).await;
        for (mut client, len) in leaving.into_iter().zip([1, 1, 1 << 20, 1 << 20]) {
            client.send(&[b"SET", b"abandoned", &vec![b'v'; len]]).await;
            client.close_write().await;
            client
                .assert_closed_without_data(SOON, "a client that has left")
                .await;
        }
        let mut server = cluster.connect("master-1").await;
        assert_eq!(query::<i64>(&mut server, ("EXISTS", "n", "abandoned")).await, 0);
        cluster.set_quorum_stopped(false);
        first.expect("+OK\r\n", SOON).await;
        patient.expect(":1\r\n", SOON).await;
        assert_eq!(query::<i64>(&mut server, ("EXISTS", "abandoned")).await, 0);

        // A half-close works again.
        patient.send(&[b"INCR", b"n"]).await;
        patient.close_write().await;
        assert_eq!(patient.read_until_closed(SOON, "the last write").await, b":2\r\n");
    }
}

#[tokio::test]
async fn h38_a_large_write_waits_for_the_journal_whenever_it_began_and_whatever_its_size() {
    let options = Options::default()
        .replicas(0)
        .flags("proxy", "--release-deadline-ms=120000");
    let cluster = DevCluster::start(options).await;
    let set = |key: &str, len: usize| {
        format!(
            "*3\r\n$3\r\nSET\r\n$1\r\n{key}\r\n${len}\r\n{}\r\n",
            "v".repeat(len)
        )
    };
    let (mut begun, mut huge, mut patient) = tokio::join!(
        cluster.client_with_key(SOON),
        cluster.client_with_key(SOON),
        cluster.client_with_key(SOON)
    );
    let command = set("b", 200_000);
    let (start, end) = command.as_bytes().split_at(command.len() - 4);
    begun.send_bytes(start).await;
    cluster.set_quorum_stopped(true);
    wait_for_log(HOLDS_WRITES, SOON, || cluster.log("proxy-1")).await;

    patient.send_bytes(set("p", 200_000).as_bytes()).await;
    // The second write is larger than the input that the proxy buffers for one client.
    for (client, bytes) in [(&mut begun, end), (&mut huge, set("h", 20 << 20).as_bytes())] {
        assert!(client.send_bytes(bytes).await);
        client.close_write().await;
        client
            .assert_closed_without_data(SOON, "a client that has left")
            .await;
    }
    let mut server = cluster.connect("master-1").await;
    assert_eq!(query::<i64>(&mut server, ("EXISTS", "b", "h", "p")).await, 0);
    cluster.set_quorum_stopped(false);
    patient.expect("+OK\r\n", SOON).await;
    assert_eq!(query::<i64>(&mut server, ("EXISTS", "b", "h")).await, 0);
}

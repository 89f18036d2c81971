//! Tests H11 and H25 with real processes. The proxy releases replies after the server has answered a barrier (`INFO replication`). A server
//! that is busy with a script can't answer the barrier. That delays the replies, but does not end the proxy's session.

use crate::support::LONG_LEASE;
use redoubt_tests::{
    DevCluster, Options, RawClient, TokenWriters, assert_catches, config_set, contains, ensure, eventually,
    info_field, query, read_journal_bytes, try_connect, try_query,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);
/// How long a busy script runs at least. The server reports it as busy after 20 ms.
const SCRIPT_DURATION: Duration = Duration::from_millis(2500);

/// Starts a cluster whose server has a short busy threshold.
async fn start_cluster() -> DevCluster {
    start_cluster_with(Options::default()).await
}

/// Starts a cluster with a short busy threshold and a dedicated connection for each client.
async fn start_cluster_with_dedicated_connections() -> DevCluster {
    start_cluster_with(Options::default().arg("proxy", "--shared-upstream=false")).await
}

async fn start_cluster_with(options: Options) -> DevCluster {
    let cluster = DevCluster::start(options).await;
    let mut master = cluster.connect("master-1").await;
    config_set(&mut master, "busy-reply-threshold", "20").await;
    cluster
}

/// Waits until the server reports that it is busy. `master` must already be connected, because a connection's handshake fails on a busy
/// server.
async fn wait_until_busy(master: redis::aio::MultiplexedConnection) {
    eventually("a busy server", SOON, || async {
        let mut master = master.clone();
        match try_query::<String>(&mut master, "PING").await {
            Err(e) if e.code() == Some("BUSY") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

/// Starts a script that writes, publishes and then keeps the server busy. It goes through the proxy. Returns once the server reports that it
/// is busy. The script runs until the returned future ends it.
async fn start_script(cluster: &DevCluster, key: &[u8]) -> (RawClient, impl Future<Output = ()> + use<>) {
    let mut scripts = RawClient::connect(cluster.port("proxy-1")).await;
    scripts.exchange(&[b"PING"], "+PONG\r\n", SOON).await;
    let mut master = cluster.connect("master-1").await;
    let write = "redis.call('SET', KEYS[1], ARGV[1]) redis.call('PUBLISH', 'news', ARGV[1])";
    // A busy server counts the commands that it refuses, so a test can end the script with `LOLWUT`.
    let script = format!(
        "{write} repeat for _ = 1, 100000 do end until redis.call('INFO', 'commandstats'):find('lolwut') return 'done'"
    );
    scripts
        .send(&[b"EVAL", script.as_bytes(), b"1", key, b"told"])
        .await;
    wait_until_busy(master.clone()).await;
    let ends_at = tokio::time::Instant::now() + SCRIPT_DURATION;
    let end = async move {
        tokio::time::sleep_until(ends_at).await;
        let refused = try_query::<String>(&mut master, "LOLWUT").await.unwrap_err();
        assert_eq!(refused.code(), Some("BUSY"));
    };
    (scripts, end)
}

#[tokio::test]
async fn h11_a_busy_script_delays_no_busy_error_and_ends_no_session() {
    for mut cluster in [
        start_cluster().await,
        start_cluster_with_dedicated_connections().await,
    ] {
        let before = cluster.epoch().await;
        let port = cluster.port("proxy-1");
        let mut reader = RawClient::connect(port).await;
        reader.exchange(&[b"PING"], "+PONG\r\n", SOON).await;

        let (mut scripts, end_script) = start_script(&cluster, b"busy:1").await;
        let mut new_client = RawClient::connect(port).await;
        for client in [&mut reader, &mut new_client] {
            client.send(&[b"GET", b"busy:1"]).await;
            client.expect_prefix("-BUSY ", SOON).await;
        }
        end_script.await;
        scripts.expect("$4\r\ndone\r\n", SOON).await;
        // The same connections still work, under the same epoch.
        for client in [&mut reader, &mut new_client, &mut scripts] {
            client.send(&[b"GET", b"busy:1"]).await;
            client.expect("$4\r\ntold\r\n", SOON).await;
        }
        assert_eq!(cluster.epoch().await, before, "the session ended");
        cluster.down().await;
    }
}

#[tokio::test]
async fn h25_a_busy_scripts_message_waits_for_the_scripts_effects() {
    let mut cluster = start_cluster_with(Options::default().flags("proxy", LONG_LEASE)).await;
    let mut subscriber = RawClient::connect(cluster.port("proxy-1")).await;
    subscriber.subscribe("news", SOON).await;
    // This direct subscriber shows the hazard: the server sends the message long before the script ends.
    let mut direct = RawClient::connect(cluster.port("master-1")).await;
    direct.subscribe("news", SOON).await;

    let message = "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$4\r\ntold\r\n";
    let (mut scripts, end_script) = start_script(&cluster, b"effect").await;
    direct.expect(message, SOON).await;
    let journal_at_message = async {
        subscriber.expect(message, SOON).await;
        read_journal_bytes(&cluster.journal()).await
    };
    let (journal, ()) = tokio::join!(journal_at_message, end_script);
    assert!(
        contains(&journal, b"effect"),
        "a message was seen, and the journal does not have the script's write"
    );
    scripts.expect("$4\r\ndone\r\n", SOON).await;
    cluster.down().await;
}

#[test]
fn catches_a_busy_error_that_counts_as_a_barrier_reply() {
    assert_catches(
        "h25_a_busy_scripts_message_waits_for_the_scripts_effects",
        "h25_busy_is_a_fence",
    );
}

#[tokio::test]
async fn h11_no_client_can_pause_kill_or_fail_over_the_server() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let (port, before) = (cluster.port("proxy-1"), cluster.epoch().await);
    let mut client = RawClient::connect(port).await;
    let refused: [&[&[u8]]; 8] = [
        &[b"CLIENT", b"PAUSE", b"100000", b"ALL", b"x"],
        &[b"client", b"pause", b"100000", b"x", b"y", b"z"],
        &[b"CLIENT", b"KILL", b"TYPE", b"replica"],
        &[b"CLIENT", b"KILL", b"TYPE", b"normal"],
        &[b"CLIENT", b"KILL", b"SKIPME", b"yes"],
        &[b"CLIENT", b"KILL", b"USER", b"default"],
        &[b"FAILOVER"],
        &[b"FAILOVER", b"ABORT"],
    ];
    for command in refused {
        client.send(command).await;
        let reply = client.read(SOON).await.expect("an answer");
        let text = String::from_utf8_lossy(&reply);
        assert!(
            text.starts_with("-ERR ") && text.contains("refused by Redoubt"),
            "{text}"
        );
    }
    // The proxy pauses its clients without involving the server. The server therefore still answers the barrier, and the reply is not
    // delayed.
    client.send(&[b"CLIENT", b"PAUSE", b"100000", b"WRITE"]).await;
    client.expect("+OK\r\n", SOON).await;
    client.send(&[b"SET", b"k", b"v"]).await;
    let mut unpauser = RawClient::connect(port).await;
    unpauser.exchange(&[b"CLIENT", b"UNPAUSE"], "+OK\r\n", SOON).await;
    client.expect("+OK\r\n", SOON).await;
    // In a transaction, a refusal acts like any other error: the whole transaction is aborted.
    client.exchange(&[b"MULTI"], "+OK\r\n", SOON).await;
    client.send(&[b"FAILOVER"]).await;
    assert!(client.read(SOON).await.is_some_and(|a| a.starts_with(b"-ERR ")));
    client.send(&[b"EXEC"]).await;
    assert!(
        client
            .read(SOON)
            .await
            .is_some_and(|a| a.starts_with(b"-EXECABORT"))
    );

    // A client may kill its own connection.
    client.send(&[b"CLIENT", b"ID"]).await;
    let id = client.read(SOON).await.expect("an id");
    let id = String::from_utf8_lossy(&id)
        .trim_start_matches(':')
        .trim()
        .to_owned();
    client
        .send(&[b"CLIENT", b"KILL", b"ID", id.as_bytes(), b"SKIPME", b"no"])
        .await;
    client.expect(":1\r\n", SOON).await;
    client
        .assert_closed_without_data(SOON, "a connection that killed itself")
        .await;
    let mut other = try_connect(port).await.unwrap();
    let read: String = query(&mut other, ("GET", "k")).await;
    assert_eq!(read, "v");
    assert_eq!(cluster.epoch().await, before, "the session ended");
    cluster.down().await;
}

#[test]
fn catches_dangerous_commands_that_are_not_refused() {
    assert_catches(
        "h11_no_client_can_pause_kill_or_fail_over_the_server",
        "h11_nothing_is_refused",
    );
}

#[tokio::test]
async fn h11_a_capture_link_killed_from_outside_goes_on_at_the_next_byte() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 4, "h11");
    tokens.wait_for_progress(100, SOON).await;
    let (before, full_syncs) = (cluster.epoch().await, cluster.full_syncs());
    let mut master = cluster.connect("master-1").await;
    for _ in 0..5 {
        let killed: u64 = query(&mut master, ("CLIENT", "KILL", "TYPE", "replica")).await;
        assert_eq!(killed, 1, "capture is the master's only replica");
        tokens.wait_for_progress(50, Duration::from_secs(20)).await;
    }
    eventually("a line for each cut", SOON, || async {
        let cuts = cluster
            .log("proxy-1")
            .matches("link to the server is back")
            .count();
        ensure(cuts >= 5, cuts)
    })
    .await;
    assert_eq!(tokens.broken(), 0, "a client's connection was closed");
    assert_eq!(cluster.epoch().await, before, "the session ended");
    assert_eq!(cluster.full_syncs(), full_syncs);
    assert_eq!(info_field(&mut master, "stats", "sync_full").await, "0");
    cluster.assert_nothing_lost(&tokens.stop().await).await;
    cluster.down().await;
}

/// Starts an endless script through the proxy, as `redis-cli` would.
async fn start_endless_script(cluster: &DevCluster) -> RawClient {
    let master = cluster.connect("master-1").await;
    let mut script = RawClient::connect(cluster.port("proxy-1")).await;
    script.send(&[b"EVAL", b"while true do end", b"0"]).await;
    wait_until_busy(master).await;
    let mut other = RawClient::connect(cluster.port("proxy-1")).await;
    other.send(&[b"PING"]).await;
    other.expect_prefix("-BUSY ", SOON).await;
    script
}

#[tokio::test]
async fn h11_a_new_client_can_kill_an_endless_script() {
    let mut cluster = start_cluster().await;
    let before = cluster.epoch().await;
    for hello in [false, true] {
        let mut script = start_endless_script(&cluster).await;
        let mut killer = RawClient::connect(cluster.port("proxy-1")).await;
        if hello {
            killer.send(&[b"HELLO", b"3"]).await;
            killer.expect_prefix("%7\r\n", SOON).await;
        }
        killer.exchange(&[b"SCRIPT", b"KILL"], "+OK\r\n", SOON).await;
        script.expect_prefix("-ERR ", SOON).await;
        killer.exchange(&[b"SET", b"k", b"v"], "+OK\r\n", SOON).await;
    }
    assert_eq!(cluster.epoch().await, before, "the session ended");
    cluster.down().await;
}

#[tokio::test]
async fn a_cluster_whose_server_is_busy_ends_soon() {
    let mut cluster = start_cluster().await;
    let _script = start_endless_script(&cluster).await;
    // The supervisor kills a server that does not exit within 30 s.
    let limit = redoubt_env::planted::patience(Duration::from_secs(4));
    let ended = tokio::time::timeout(limit, cluster.down()).await;
    ended.expect("the supervisor waits for the busy server");
}

#[test]
fn catches_a_busy_server_that_is_waited_for() {
    assert_catches(
        "a_cluster_whose_server_is_busy_ends_soon",
        "busy_servers_are_waited_for",
    );
}

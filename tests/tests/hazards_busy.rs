//! Tests H11 and H25 with real processes. A busy server can't answer the proxy's barrier (`INFO replication`). That delays replies, but
//! does not end the session.

use redoubt_tests::{
    DevCluster, Options, Raw, Tokens, assert_catches, config_set, connect, contains, eventually, info_field,
    query, served, try_connect, try_query,
};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(10);
/// How long a busy script runs. The server reports it as busy after 20 ms.
const BUSY: Duration = Duration::from_millis(2500);
/// A script that writes, publishes and then keeps the server busy.
const SCRIPT: &str = "redis.call('SET', KEYS[1], ARGV[1]) redis.call('PUBLISH', 'news', ARGV[1]) \
    local function us() local t = redis.call('TIME') return t[1] * 1000000 + t[2] end \
    local from = us() while us() - from < 2500000 do end return 'done'";

/// Starts a cluster whose server has a short busy threshold.
async fn quickly_busy() -> DevCluster {
    quickly_busy_with(Options::default()).await
}

/// Starts a cluster with a short busy threshold and a dedicated connection for each client.
async fn quickly_busy_with_their_own() -> DevCluster {
    quickly_busy_with(Options::default().arg("proxy", "--shared-upstream=false")).await
}

async fn quickly_busy_with(options: Options) -> DevCluster {
    let cluster = DevCluster::start(options).await;
    let mut master = connect(cluster.port("master-1")).await;
    config_set(&mut master, "busy-reply-threshold", "20").await;
    cluster
}

/// Waits until the server reports that it is busy. `master` must already be connected, because a connection's handshake fails on a busy
/// server.
async fn is_busy(master: redis::aio::MultiplexedConnection) {
    eventually("a busy server", SOON, || async {
        let mut master = master.clone();
        match try_query::<String>(&mut master, "PING").await {
            Err(e) if e.code() == Some("BUSY") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

/// Starts the busy script through the proxy, and returns once the server reports that it is busy.
async fn start_script(cluster: &DevCluster, key: &[u8]) -> (Raw, Instant) {
    let mut scripts = Raw::connect(cluster.port("proxy-1")).await;
    scripts.exchange(&[b"PING"], "+PONG\r\n", SOON).await;
    let master = connect(cluster.port("master-1")).await;
    let began = Instant::now();
    scripts
        .send(&[b"EVAL", SCRIPT.as_bytes(), b"1", key, b"told"])
        .await;
    is_busy(master).await;
    (scripts, began)
}

#[tokio::test]
async fn h11_a_busy_script_delays_nobodys_refusal_and_ends_no_session() {
    for mut cluster in [quickly_busy().await, quickly_busy_with_their_own().await] {
        let before = cluster.epoch().await;
        let port = cluster.port("proxy-1");
        let mut reader = Raw::connect(port).await;
        reader.exchange(&[b"PING"], "+PONG\r\n", SOON).await;

        let (mut scripts, began) = start_script(&cluster, b"busy:1").await;
        let mut comes = Raw::connect(port).await;
        for client in [&mut reader, &mut comes] {
            client.send(&[b"GET", b"busy:1"]).await;
            client.begins("-BUSY ", SOON).await;
        }
        assert!(began.elapsed() < BUSY, "this machine is too slow for this test");
        scripts.expect("$4\r\ndone\r\n", SOON).await;
        assert!(began.elapsed() >= BUSY, "the script was not busy for long enough");
        // The same connections still work, under the same epoch.
        for client in [&mut reader, &mut comes, &mut scripts] {
            client.send(&[b"GET", b"busy:1"]).await;
            client.expect("$4\r\ntold\r\n", SOON).await;
        }
        assert_eq!(cluster.epoch().await, before, "the session ended");
        cluster.down().await;
    }
}

#[test]
fn catches_a_busy_server_that_is_taken_for_gone() {
    assert_catches(
        "h11_a_busy_script_delays_nobodys_refusal_and_ends_no_session",
        "h11_busy_is_gone",
    );
}

#[tokio::test]
async fn h25_what_a_busy_script_publishes_waits_for_its_effects() {
    let mut cluster = quickly_busy().await;
    let mut subscriber = Raw::connect(cluster.port("proxy-1")).await;
    subscriber.send(&[b"SUBSCRIBE", b"news"]).await;
    subscriber
        .expect("*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n", SOON)
        .await;
    // This is the hazard: the server sends the message long before the script ends.
    let mut direct = Raw::connect(cluster.port("master-1")).await;
    direct.send(&[b"SUBSCRIBE", b"news"]).await;
    direct
        .expect("*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n", SOON)
        .await;

    let message = "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$4\r\ntold\r\n";
    let (mut scripts, began) = start_script(&cluster, b"effect").await;
    direct.expect(message, SOON).await;
    assert!(began.elapsed() < BUSY, "the server held its own message back");
    subscriber.expect(message, SOON).await;
    let journal = served(&cluster.journal()).await;
    assert!(
        contains(&journal, b"effect"),
        "a message was seen {:?} after its script began, and the journal does not have the script's write",
        began.elapsed()
    );
    scripts.expect("$4\r\ndone\r\n", SOON).await;
    cluster.down().await;
}

#[test]
fn catches_busy_taken_for_a_fence() {
    assert_catches(
        "h25_what_a_busy_script_publishes_waits_for_its_effects",
        "h25_busy_is_a_fence",
    );
}

#[tokio::test]
async fn h11_no_client_can_pause_kill_or_fail_over_the_server() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let (port, before) = (cluster.port("proxy-1"), cluster.epoch().await);
    let mut client = Raw::connect(port).await;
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
        let answer = client.read(SOON).await.expect("an answer");
        let text = String::from_utf8_lossy(&answer);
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
    let mut ends = Raw::connect(port).await;
    ends.exchange(&[b"CLIENT", b"UNPAUSE"], "+OK\r\n", SOON).await;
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
        .closes_without_a_byte(SOON, "a connection that killed itself")
        .await;
    let mut other = try_connect(port).await.unwrap();
    let read: String = query(&mut other, ("GET", "k")).await;
    assert_eq!(read, "v");
    assert_eq!(cluster.epoch().await, before, "the session ended");
    cluster.down().await;
}

#[test]
fn catches_commands_that_pass() {
    assert_catches(
        "h11_no_client_can_pause_kill_or_fail_over_the_server",
        "h11_nothing_is_refused",
    );
}

#[tokio::test]
async fn h11_a_capture_link_killed_from_outside_goes_on_at_the_next_byte() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let tokens = Tokens::start(cluster.port("proxy-1"), 4, "h11");
    tokens.progress(100, SOON).await;
    let (before, full_syncs) = (cluster.epoch().await, cluster.full_syncs());
    let mut master = connect(cluster.port("master-1")).await;
    for _ in 0..5 {
        let killed: u64 = query(&mut master, ("CLIENT", "KILL", "TYPE", "replica")).await;
        assert_eq!(killed, 1, "capture is the master's only replica");
        tokens.progress(50, Duration::from_secs(20)).await;
    }
    let cuts = cluster.log("proxy-1").matches("capture goes on").count();
    assert!(cuts >= 5, "{cuts}");
    assert_eq!(tokens.broken(), 0, "a client's connection was closed");
    assert_eq!(cluster.epoch().await, before, "the session ended");
    assert_eq!(cluster.full_syncs(), full_syncs);
    assert_eq!(info_field(&mut master, "stats", "sync_full").await, "0");
    let outcome = tokens.stop().await;
    cluster.assert_nothing_lost(&outcome).await;
    cluster.down().await;
}

#[test]
fn catches_a_cut_that_ends_the_session() {
    assert_catches(
        "h11_a_capture_link_killed_from_outside_goes_on_at_the_next_byte",
        "h11_a_cut_ends_the_session",
    );
}

/// Starts an endless script through the proxy, as `redis-cli` would.
async fn run_away(cluster: &DevCluster) -> Raw {
    let master = connect(cluster.port("master-1")).await;
    let mut script = Raw::connect(cluster.port("proxy-1")).await;
    script.send(&[b"EVAL", b"while true do end", b"0"]).await;
    is_busy(master).await;
    let mut other = Raw::connect(cluster.port("proxy-1")).await;
    other.send(&[b"PING"]).await;
    other.begins("-BUSY ", SOON).await;
    script
}

#[tokio::test]
async fn h11_whoever_comes_can_end_a_script_that_does_not_end() {
    let mut cluster = quickly_busy().await;
    let before = cluster.epoch().await;
    for hello in [false, true] {
        let mut script = run_away(&cluster).await;
        let mut killer = Raw::connect(cluster.port("proxy-1")).await;
        if hello {
            killer.send(&[b"HELLO", b"3"]).await;
            killer.begins("%7\r\n", SOON).await;
        }
        killer.exchange(&[b"SCRIPT", b"KILL"], "+OK\r\n", SOON).await;
        script.begins("-ERR ", SOON).await;
        killer.exchange(&[b"SET", b"k", b"v"], "+OK\r\n", SOON).await;
    }
    assert_eq!(cluster.epoch().await, before, "the session ended");
    cluster.down().await;
}

#[tokio::test]
async fn a_cluster_whose_server_is_busy_ends_soon() {
    let mut cluster = quickly_busy().await;
    let _script = run_away(&cluster).await;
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

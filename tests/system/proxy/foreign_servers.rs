//! Tests which servers the proxy accepts. It refuses a *foreign* server, whose data is not from the journal, and leaves it unchanged. It
//! refuses a version that is too old. It brings a stale server up to date before it serves clients. It does not promote a server that
//! failed to load a full sync.

use crate::support::second_proxy::{Mode, Relay, Standby};
use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, RawClient, Server, TokenWriters, assert_catches, assert_contains, assert_equal,
    connect, ensure, eventually, exec, info_field, query, redoubt, try_connect, try_query, wait_equal,
};
use rustix::process::Signal;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);
/// Parts of the messages that the proxy logs at each step of a takeover.
const DEMOTES: &str = " a replica of the replay";
const ACQUIRES: &str = "next: acquire the next epoch";
const PROMOTES: &str = "next: promote the server";
const REFUSES: &str = "refused: ";
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);

/// Starts a cluster whose journal holds `k` = `newest`, and stops its writer.
async fn journal_without_a_writer() -> DevCluster {
    let cluster = DevCluster::start(Options::default()).await;
    set(&mut cluster.connect("proxy-1").await, "k", "newest").await;
    cluster.dev("stop", "proxy-1").await;
    cluster
}

async fn set(conn: &mut MultiplexedConnection, key: &str, value: &str) {
    exec(conn, ("SET", key, value)).await;
}

/// Waits until the proxy serves, and returns the result of the first read of `k`.
async fn first_read(port: u16) -> Option<String> {
    eventually("service", RECOVERY_TIMEOUT, || async {
        let mut conn = try_connect(port).await?;
        try_query(&mut conn, ("GET", "k")).await
    })
    .await
}

/// Starts a server with data that is in no journal.
async fn start_foreign_server(args: &[&str]) -> Server {
    let server = Server::start(args).await;
    let mut conn = server.connect().await;
    for i in 0..20 {
        set(&mut conn, &format!("precious:{i}"), "data").await;
    }
    set(&mut conn, "k", "another's").await;
    let load = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    exec(&mut conn, ("FUNCTION", "LOAD", load)).await;
    exec(&mut conn, ("XADD", "x", "1-1", "f", "v")).await;
    server
}

/// Starts a copy of `server` for a later comparison.
async fn copy_of(server: &Server) -> Server {
    let (host, port) = ("127.0.0.1", server.port.to_string());
    let copy = Server::start(&["--replicaof", host, &port]).await;
    let mut conn = copy.connect().await;
    wait_equal(&mut server.connect().await, &mut conn).await;
    exec(&mut conn, ("REPLICAOF", "NO", "ONE")).await;
    copy
}

/// Asserts that the proxy refuses `server`, explains why and what to do, serves no client, and changes nothing.
async fn assert_left_alone(cluster: &DevCluster, server: &Server, copy: &Server) {
    let identity = async || {
        let mut conn = server.connect().await;
        let mut fields = Vec::new();
        for field in ["role", "master_replid", "master_host", "master_port"] {
            let text: String = query(&mut conn, ("INFO", "replication")).await;
            fields.extend(
                text.lines()
                    .find(|l| l.starts_with(&format!("{field}:")))
                    .map(str::to_owned),
            );
        }
        fields
    };
    let (identity_before, epoch_before) = (identity().await, cluster.epoch().await);
    let standby = Standby::start(cluster, server.port, None).await;
    standby.wait_for_log("refused: the server is", DEMOTES).await;
    let mut client = RawClient::connect(standby.port).await;
    client.send(&[b"GET", b"k"]).await;
    // The proxy inspects the server again during this time.
    client
        .assert_silent(Duration::from_secs(4), "what a foreign server holds")
        .await;

    let log = standby.log();
    let replay = cluster.component("replay-1").address.replace(':', " ");
    for words in [
        "ids are unknown to the journal",
        "its data is not the journal's, and a sync from the replay would erase it",
        "It was left as it is",
        &format!("start it empty with `--replicaof {replay}`"),
        "To keep its data, point this proxy at another server",
    ] {
        assert!(log.contains(words), "the proxy does not say {words:?}:\n{log}");
    }
    assert_equal(&mut server.connect().await, &mut copy.connect().await).await;
    assert_eq!(identity().await, identity_before, "the server was told something");
    assert_eq!(
        cluster.epoch().await,
        epoch_before,
        "an epoch was taken for a server that can't be served"
    );
    standby.kill().await;
}

#[tokio::test]
async fn a_server_with_foreign_data_is_refused_and_left_unchanged() {
    let mut cluster = journal_without_a_writer().await;
    let server = start_foreign_server(&["--repl-diskless-sync-delay", "0"]).await;
    let copy = copy_of(&server).await;
    assert_left_alone(&cluster, &server, &copy).await;

    // The same applies to a replica of a foreign master.
    let port = server.port.to_string();
    let replica = Server::start(&["--replicaof", "127.0.0.1", &port]).await;
    wait_equal(&mut replica.connect().await, &mut copy.connect().await).await;
    assert_left_alone(&cluster, &replica, &copy).await;
    assert_equal(&mut server.connect().await, &mut copy.connect().await).await;

    // `redoubt rebuild` also refuses the server.
    let endpoints = cluster.endpoints().join(",");
    let (code, _, err) = redoubt(&["rebuild", "--endpoints", &endpoints, "--into", &server.address()]).await;
    assert_eq!(code, 1, "{err}");
    assert!(err.contains(&server.address()) && err.contains("keys"), "{err}");
    assert_equal(&mut server.connect().await, &mut copy.connect().await).await;

    // Follow the advice in the proxy's log: start an empty server as a replica of the replay. The proxy accepts that server.
    let replay = cluster.component("replay-1").address;
    let (host, port) = replay.split_once(':').unwrap();
    let empty = Server::start(&["--replicaof", host, port]).await;
    let standby = Standby::start(&cluster, empty.port, None).await;
    assert_eq!(first_read(standby.port).await.as_deref(), Some("newest"));
    cluster.wait_equal_to(&empty, "replica-1").await;
    standby.kill().await;
    cluster.down().await;
}

#[test]
fn catches_a_foreign_server_that_is_fed() {
    assert_catches(
        "a_server_with_foreign_data_is_refused_and_left_unchanged",
        "foreign_is_fed",
    );
}

#[tokio::test]
async fn h23_a_server_older_than_7_is_refused_and_left_unchanged() {
    let mut cluster = journal_without_a_writer().await;
    let replay = cluster.component("replay-1").address;
    let (host, port) = replay.split_once(':').unwrap();
    // The only problem with this server is its version: the relay below makes it appear to be 6.2.14.
    let server = Server::start(&["--replicaof", host, port]).await;
    let mut conn = server.connect().await;
    let version = info_field(&mut conn, "server", "redis_version").await;
    let old = format!("{:0<1$}", "6.2.14", version.len());
    let replacements = [(format!("redis_version:{version}"), format!("redis_version:{old}"))];
    let upstream = Relay::start(Mode::Through(server.port), replacements.to_vec()).await;
    let epoch_before = cluster.epoch().await;
    let standby = Standby::start(&cluster, upstream.port, None).await;
    standby
        .wait_for_log("refused: the server is redis 6.2.14", ACQUIRES)
        .await;
    let mut client = RawClient::connect(standby.port).await;
    client.send(&[b"GET", b"k"]).await;
    client
        .assert_silent(Duration::from_secs(4), "what an old server holds")
        .await;
    let log = standby.log();
    assert_contains(
        &log,
        &["the proxy needs 7.0 or later", "Install Redis 7.0 or later"],
    );
    assert_eq!(info_field(&mut conn, "replication", "role").await, "slave");
    assert_eq!(cluster.epoch().await, epoch_before);
    standby.kill().await;
    cluster.down().await;

    // `dev up` refuses to start such a server.
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("redis-server");
    std::fs::write(
        &program,
        "#!/bin/sh\necho Redis server v=6.2.14 sha=00000000:0 malloc=libc bits=64\n",
    )
    .unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(&program, mode).unwrap();
    let (at, program) = (dir.path().join("cluster"), program.to_string_lossy().into_owned());
    let at = at.to_string_lossy().into_owned();
    let (code, _, err) = redoubt(&["dev", "up", "--dir", &at, "--redis-server", &program]).await;
    assert_eq!(code, 1, "{err}");
    assert_contains(&err, &["6.2.14", "needs Redis 7.0 or later"]);
}

#[test]
fn catches_a_server_of_any_version() {
    assert_catches(
        "h23_a_server_older_than_7_is_refused_and_left_unchanged",
        "h23_any_version",
    );
}

#[tokio::test]
async fn a_stale_master_is_fed_before_any_client_is_served() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let mut proxy = cluster.connect("proxy-1").await;
    set(&mut proxy, "k", "stale").await;
    let mut master = cluster.connect("master-1").await;
    exec(&mut master, "SAVE").await;
    let old = tempfile::tempdir().unwrap();
    std::fs::copy(cluster.dir.join("master-1/dump.rdb"), old.path().join("dump.rdb")).unwrap();
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 4, "stale");
    tokens.wait_for_progress(300, SOON).await;
    let outcome = tokens.stop().await;
    set(&mut proxy, "k", "newest").await;
    cluster.dev("stop", "proxy-1").await;

    // Start the server as a master from its old file, and give it a write that is in no journal.
    let server = Server::start(&["--dir", &old.path().to_string_lossy()]).await;
    let mut conn = server.connect().await;
    let held: String = query(&mut conn, ("GET", "k")).await;
    assert_eq!(held, "stale", "the file is older than the journal");
    set(&mut conn, "own", "unacknowledged").await;
    assert_eq!(info_field(&mut conn, "replication", "role").await, "master");

    let standby = Standby::start(&cluster, server.port, None).await;
    standby.wait_for_log(DEMOTES, REFUSES).await;
    assert_eq!(first_read(standby.port).await.as_deref(), Some("newest"));
    let mut served = connect(standby.port).await;
    outcome.assert_kept_by(&mut served).await;
    let has_unjournaled_key: bool = query(&mut served, ("EXISTS", "own")).await;
    assert!(!has_unjournaled_key, "a write that is in no journal is shown");
    set(&mut served, "goes", "on").await;
    cluster.wait_equal_to(&server, "replica-1").await;
    standby.kill().await;
    cluster.down().await;
}

#[test]
fn catches_a_stale_master_that_is_mistaken_for_a_foreign_server() {
    assert_catches(
        "a_stale_master_is_fed_before_any_client_is_served",
        "stale_is_foreign",
    );
}

#[tokio::test]
async fn h16_a_server_whose_load_failed_is_not_promoted() {
    let mut cluster = journal_without_a_writer().await;
    let replay = Relay::start(Mode::Through(cluster.port("replay-1")), Vec::new()).await;
    let replay_port = replay.port.to_string();
    let server = Server::start(&["--replicaof", "127.0.0.1", &replay_port]).await;
    let described = cluster.describe(SOON).await;
    let (tail, replid) = (
        described.position.tail.to_string(),
        described.lineage.last().replid.to_string(),
    );
    let check_server = async |link: &str, size: u64| {
        let mut conn = server.connect().await;
        let now: u64 = try_query(&mut conn, "DBSIZE").await.map_err(|e| e.to_string())?;
        let mut fields = Vec::new();
        for field in [
            "role",
            "master_link_status",
            "master_repl_offset",
            "master_replid",
        ] {
            fields.push(info_field(&mut conn, "replication", field).await);
        }
        let wanted = ["slave", link, &tail, &replid];
        ensure(
            now == size && fields == wanted,
            format!("{now} keys, {fields:?}, not {wanted:?}"),
        )
    };
    eventually("a server that is fed to the tail", SOON, || check_server("up", 1)).await;

    // The proxy inspects the server and asks for an epoch. The nodes are suspended, so the proxy gets the epoch only after the server has
    // failed to load a full sync. By then that full sync has emptied the server. But the server still reports the tail's offset, and
    // REPLICAOF NO ONE would succeed.

    cluster.signal_nodes(Signal::STOP);
    let standby = Standby::start(&cluster, server.port, Some(replay.port)).await;
    standby.wait_for_log(ACQUIRES, REFUSES).await;
    replay.set_mode(Mode::BadSync {
        replid: replid.clone(),
        offset: tail.clone(),
    });
    eventually("a server whose load has failed", SOON, || check_server("down", 0)).await;
    cluster.signal_nodes(Signal::CONT);
    standby
        .wait_for_log("the server's link to the replay is not up", PROMOTES)
        .await;
    let mut client = RawClient::connect(standby.port).await;
    client.send(&[b"GET", b"k"]).await;
    client
        .assert_silent(Duration::from_secs(2), "what a server shows whose load failed")
        .await;
    let log = standby.log();
    assert!(
        !log.contains(PROMOTES) && !log.contains("record the session"),
        "{log}"
    );
    assert!(
        check_server("down", 0).await.is_ok(),
        "it is no longer what this test is about"
    );

    // After a successful sync, the proxy promotes the server and serves clients.
    replay.set_mode(Mode::Through(cluster.port("replay-1")));
    assert_eq!(first_read(standby.port).await.as_deref(), Some("newest"));
    cluster.wait_equal_to(&server, "replica-1").await;
    standby.kill().await;
    cluster.down().await;
}

#[test]
fn catches_a_promotion_without_a_link() {
    assert_catches(
        "h16_a_server_whose_load_failed_is_not_promoted",
        "h16_promote_without_link",
    );
}

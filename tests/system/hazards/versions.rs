//! Tests hazards H17, H23 and H24 with real servers of several versions.
//!
//! The proxy does not promote a server that could have skipped some of the journal's commands, even if that server has received the whole
//! journal. The proxy does promote a server whose version is newer than the last master's. The proxy refuses a server that is too old, and
//! logs the reason. Every server version can read the base (the RDB snapshot) that starts a full sync.

use crate::support::second_proxy::Standby;
use redoubt_client::Session;
use redoubt_tests::{
    DevCluster, Options, Server, assert_catches, bloom_module, eventually, info_field, query, redoubt,
    run_commands, stock_server, try_connect, try_exec, try_query, wait_equal,
};
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);
const PROMOTES: &str = "next: promote the server";
const ACQUIRES: &str = "next: acquire the next epoch";

/// Starts a cluster whose servers have these arguments.
async fn cluster_of(args: &[&str]) -> DevCluster {
    let args_for = |kind| args.iter().map(move |arg| (kind, (*arg).to_owned()));
    let options = Options {
        args: ["master", "replica"].into_iter().flat_map(args_for).collect(),
        ..Options::default()
    };
    DevCluster::start(options).await
}

/// Starts a cluster, writes `k` to databases 0 and 30, and stops the writer. A server with the default of 16 databases can't apply the
/// write to database 30.
async fn journal_without_a_writer() -> DevCluster {
    let cluster = cluster_of(&["--databases", "32"]).await;
    run_commands(
        &mut cluster.connect("proxy-1").await,
        "SELECT 30|SET k v|SELECT 0|SET k v",
    )
    .await;
    cluster.dev("stop", "proxy-1").await;
    cluster
}

/// Starts a replica of the cluster's replay.
async fn start_replica(cluster: &DevCluster, program: &Path, args: &[&str]) -> Server {
    let replay = cluster.component("replay-1").address;
    let (host, port) = replay.split_once(':').unwrap();
    let server = Server::start_program(program, &[&["--replicaof", host, port], args].concat()).await;
    let mut conn = server.connect().await;
    eventually("a server that is fed", SOON, || async {
        let mut conn = conn.clone();
        let link = info_field(&mut conn, "replication", "master_link_status").await;
        if link == "up" { Ok(()) } else { Err(link) }
    })
    .await;
    assert_eq!(info_field(&mut conn, "replication", "role").await, "slave");
    server
}

async fn session(cluster: &DevCluster) -> Session {
    let described = cluster.journal().describe(SOON).await;
    described
        .expect("the journal answers")
        .writer
        .session
        .expect("a session")
}

/// Asserts that a proxy in front of `server` logs `words`, and that the server stays a replica.
async fn assert_refused(cluster: &DevCluster, server: &Server, words: &str) {
    let before = session(cluster).await;
    let standby = Standby::start(cluster, server.port, None).await;
    standby.wait_for_log(words, PROMOTES).await;
    assert!(standby.log().contains("refused: "), "{}", standby.log());
    let mut conn = server.connect().await;
    assert_eq!(info_field(&mut conn, "replication", "role").await, "slave");
    assert_eq!(session(cluster).await, before);
    standby.kill().await;
}

#[tokio::test]
async fn h17_a_server_that_could_skip_the_journals_commands_is_not_promoted() {
    let mut cluster = journal_without_a_writer().await;
    let stock_server = Path::new("redis-server");
    // On this server SELECT 30 fails, and the following commands go to database 0. No error counter shows that.
    let fewer = start_replica(&cluster, stock_server, &["--databases", "16"]).await;
    assert_refused(&cluster, &fewer, "add the line `databases 32`").await;
    drop(fewer);
    let all = ["--databases", "32"];
    let writable = start_replica(
        &cluster,
        stock_server,
        &[&all[..], &["--replica-read-only", "no"]].concat(),
    )
    .await;
    assert_refused(&cluster, &writable, "the server's replica-read-only is off").await;
    drop(writable);
    let evicts = [&all[..], &["--replica-ignore-maxmemory", "no"]].concat();
    let evicts = start_replica(&cluster, stock_server, &evicts).await;
    assert_refused(&cluster, &evicts, "the server's replica-ignore-maxmemory is off").await;
    drop(evicts);
    cluster.down().await;
}

#[tokio::test]
async fn h17_an_older_server_is_not_promoted_after_a_newer_server() {
    let mut cluster = journal_without_a_writer().await;
    let newer = start_replica(
        &cluster,
        &stock_server("valkey-9.1.2"),
        &["--databases", "32", "--enable-debug-command", "local"],
    )
    .await;
    let standby = Standby::start(&cluster, newer.port, None).await;
    let mut served = eventually("service by the newer server", RECOVERY_TIMEOUT, || async {
        let mut conn = try_connect(standby.port).await?;
        try_exec(&mut conn, ("SET", "newer", "v")).await?;
        redis::RedisResult::Ok(conn)
    })
    .await;
    let kept: String = query(&mut served, ("GET", "k")).await;
    assert_eq!(kept, "v");
    let recorded = session(&cluster).await.server;
    assert!(recorded.starts_with("valkey 9.1.2, 32 databases"), "{recorded}");
    let endpoints = cluster.endpoints().join(",");
    let (_, status, _) = redoubt(&["status", "--endpoints", &endpoints]).await;
    assert!(status.contains("valkey 9.1.2, 32 databases"), "{status}");
    // Rebuild into a server of the same version, because the comparison uses FUNCTION DUMP, which contains the version.
    let rebuilt = Server::start_debuggable(&stock_server("valkey-9.1.2"), &["--databases", "32"]).await;
    cluster.rebuild_into(&rebuilt).await;
    wait_equal(&mut newer.connect().await, &mut rebuilt.connect().await).await;
    standby.kill().await;

    let older = start_replica(&cluster, Path::new("redis-server"), &["--databases", "32"]).await;
    assert_refused(&cluster, &older, "the journal was last written by valkey 9.1.2").await;
    cluster.down().await;
}

#[test]
fn catches_a_promotion_without_a_compatibility_check() {
    assert_catches(
        "h17_an_older_server_is_not_promoted_after_a_newer_server",
        "h17_any_server",
    );
}

#[tokio::test]
async fn h17_a_server_without_the_journals_module_is_not_promoted() {
    let module = bloom_module().to_string_lossy().into_owned();
    let module_args = ["--loadmodule", &*module];
    let mut cluster = cluster_of(&module_args).await;
    let add = "BF.RESERVE f 0.01 1000|BF.MADD f a b c|BF.ADD g a|SET k v";
    run_commands(&mut cluster.connect("proxy-1").await, add).await;
    let recorded = session(&cluster).await.server;
    assert!(recorded.ends_with(", module bf 20802"), "{recorded}");
    // The module's commands give the same result on a replica, after a restart of the master, and in a server rebuilt from the journal
    // alone.
    cluster.kill_all(&["master-1"]).await;
    eventually("service again", RECOVERY_TIMEOUT, || async {
        let mut conn = try_connect(cluster.port("proxy-1")).await?;
        try_exec(&mut conn, ("BF.ADD", "f", "d")).await
    })
    .await;
    let mut master = cluster.connect("master-1").await;
    wait_equal(&mut master, &mut cluster.connect("replica-1").await).await;
    let rebuilt = Server::start(&module_args).await;
    cluster.rebuild_into(&rebuilt).await;
    wait_equal(&mut master, &mut rebuilt.connect().await).await;
    cluster.dev("stop", "proxy-1").await;

    let stock_server = Path::new("redis-server");
    let without = start_replica(&cluster, stock_server, &[]).await;
    assert_refused(
        &cluster,
        &without,
        "the server does not have the module bf 20802 (or newer)",
    )
    .await;
    drop(without);
    let with_module = start_replica(&cluster, stock_server, &module_args).await;
    let standby = Standby::start(&cluster, with_module.port, None).await;
    let held = eventually("service by the server that has it", RECOVERY_TIMEOUT, || async {
        let mut conn = try_connect(standby.port).await?;
        try_query::<Vec<bool>>(&mut conn, ("BF.MEXISTS", "f", "a", "d", "e")).await
    })
    .await;
    assert_eq!(held, [true, true, false]);
    standby.kill().await;
    cluster.down().await;
}

#[test]
fn catches_a_server_that_is_promoted_without_the_module() {
    assert_catches(
        "h17_a_server_without_the_journals_module_is_not_promoted",
        "h17_any_server",
    );
}

/// Until the journal is trimmed, a full sync starts with an empty base.
#[tokio::test]
async fn h24_every_server_reads_the_base_that_a_full_sync_begins_with() {
    let mut cluster = journal_without_a_writer().await;
    let stocks = [
        "redis-6.2.5",
        "redis-7.2.4",
        "redis-7.4.1",
        "redis-8.2.3",
        "redis-8.6.2",
        "redis-8.8.0",
        "valkey-8.1.8",
        "valkey-9.1.2",
    ];
    let programs = stocks
        .into_iter()
        .map(stock_server)
        .chain(["redis-server".into()]);
    for program in programs {
        let server = start_replica(&cluster, &program, &["--databases", "32"]).await;
        let (conn, program) = (server.connect().await, program.display().to_string());
        eventually("what the journal holds", SOON, || {
            let (mut conn, program) = (conn.clone(), program.clone());
            async move {
                let mut values = Vec::new();
                for db in ["0", "30"] {
                    try_exec(&mut conn, ("SELECT", db)).await?;
                    let k: Option<String> = try_query(&mut conn, ("GET", "k")).await?;
                    values.extend(k);
                }
                if values == ["v", "v"] {
                    return Ok(());
                }
                let detail = format!("{program}: {values:?}");
                Err(redis::RedisError::from((
                    redis::ErrorKind::Client,
                    "not yet",
                    detail,
                )))
            }
        })
        .await;
    }
    cluster.down().await;
}

#[tokio::test]
async fn h23_redis_6_2_is_refused_with_the_reason() {
    let mut cluster = journal_without_a_writer().await;
    let program = stock_server("redis-6.2.5");
    let old = start_replica(&cluster, &program, &["--databases", "32"]).await;
    let standby = Standby::start(&cluster, old.port, None).await;
    standby
        .wait_for_log("refused: the server is redis 6.2.5", ACQUIRES)
        .await;
    let log = standby.log();
    assert!(log.contains("replicates relative TTLs"), "{log}");
    assert_eq!(
        info_field(&mut old.connect().await, "replication", "role").await,
        "slave"
    );
    standby.kill().await;
    cluster.down().await;

    let dir = tempfile::tempdir().unwrap();
    let (at, program) = (
        dir.path().to_string_lossy().into_owned(),
        program.to_string_lossy().into_owned(),
    );
    let (code, _, err) = redoubt(&["dev", "up", "--dir", &at, "--redis-server", &program]).await;
    assert_eq!(code, 1, "{err}");
    for words in ["v=6.2.5", "needs Redis 7.0 or later", "relative expiry times"] {
        assert!(err.contains(words), "{err}");
    }
}

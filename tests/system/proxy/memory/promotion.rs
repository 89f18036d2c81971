//! Tests that a new master deletes no key before capture has attached, and that its later deletions reach the journal (H13).
//!
//! The keys have long names, so a few thousand deletions are many times the size of the backlog.

use super::{SOON, hand_over, keys, two_cells};
use redis::aio::MultiplexedConnection;
use redoubt_tests::sharded::{CellOptions, Sharded};
use redoubt_tests::{
    DevCluster, Options, PausePoint, connect, ensure, eventually, exec, info_field, run_commands,
    stock_server, try_connect, try_exec, try_query,
};
use std::time::Duration;

const KEYS: usize = 3000;
const DAY_MS: u64 = 86_400_000;

/// Writes 30 MB of keys. They are all in the slot of `b`.
async fn write_long_keys(client: &mut MultiplexedConnection, ttl_ms: u64) {
    let prefix = format!("{{b}}{}", "k".repeat(10_000));
    for first in (0..KEYS).step_by(50) {
        let mut writes = redis::pipe();
        for number in first..first + 50 {
            let key = format!("{prefix}{number}");
            writes.cmd("SET").arg(key).arg("x").arg("PX").arg(ttl_ms);
        }
        writes.exec_async(client).await.unwrap();
    }
}

/// Gives a standby's server a limit far below its data. As a master, it then evicts all surplus keys before its next command.
async fn lower_limit(server_port: u16) {
    let commands = "CONFIG SET maxmemory 12mb maxmemory-policy allkeys-lru maxmemory-eviction-tenacity 100";
    run_commands(&mut connect(server_port).await, commands).await;
}

/// Returns how often the server has continued its stream for a replica, and how often it could not.
async fn partial_syncs(server_port: u16) -> (u64, u64) {
    let mut server = connect(server_port).await;
    let continued = info_field(&mut server, "stats", "sync_partial_ok").await;
    let refused = info_field(&mut server, "stats", "sync_partial_err").await;
    (continued.parse().unwrap(), refused.parse().unwrap())
}

/// Waits until the proxy serves at most `keys_max` keys. Asserts that capture has attached once since `before`, at the first attempt.
async fn assert_deletions_are_committed(port: u16, server_port: u16, before: (u64, u64), keys_max: usize) {
    eventually("a write after the deletions", SOON, || async {
        let mut client = try_connect(port).await.map_err(|e| e.to_string())?;
        let count = try_query::<usize>(&mut client, "DBSIZE").await;
        let count = count.map_err(|e| e.to_string())?;
        ensure(count <= keys_max, format!("{count} keys"))?;
        // This reply waits for the commit of all earlier deletions.
        let written = try_exec(&mut client, ("SET", "b", 1)).await;
        written.map_err(|e| e.to_string())
    })
    .await;
    assert_eq!(partial_syncs(server_port).await, (before.0 + 1, before.1));
}

#[tokio::test]
async fn h13_a_server_over_its_limit_takes_over_without_a_full_sync() {
    let cluster = two_cells("--maxmemory 128mb").await;
    write_long_keys(&mut hand_over(&cluster, 1).await, DAY_MS).await;
    let server_port = cluster.port("master-2");
    wait_for_info(server_port, "master_link_status:up").await;
    lower_limit(server_port).await;
    let before = partial_syncs(server_port).await;
    cluster.dev("stop", "proxy-1").await;
    assert_deletions_are_committed(cluster.port("proxy-2"), server_port, before, KEYS / 2).await;
}

/// The shard has half of the slots, so its takeover sends `CLUSTER SETSLOT`. A paused Valkey delays that command.
#[tokio::test]
async fn h13_a_shards_server_over_its_limit_takes_over_without_a_full_sync() {
    let options = CellOptions::default().server(stock_server("valkey-9.1.2"));
    let mut dataset = Sharded::start(2, 1, options).await;
    dataset.start_cells([1], 1).await;
    write_long_keys(&mut dataset.connect(1).await, DAY_MS).await;
    let standby = dataset.standby(1).await;
    let (port, server_port) = (standby.port, standby.server_port);
    wait_for_info(server_port, "master_link_status:up").await;
    lower_limit(server_port).await;
    let before = partial_syncs(server_port).await;
    dataset.serving(1).await.server.kill().await;
    assert_deletions_are_committed(port, server_port, before, KEYS / 2).await;
}

#[tokio::test]
async fn h13_overdue_keys_wait_for_capture_although_the_promoting_proxy_stops() {
    let capture = PausePoint::new("pause_before_capture");
    let options = Options::default().cells(2).replicas(0).restart("never");
    let options = options
        .flags("master", "--maxmemory 128mb")
        .flags("replay", "--compact=off");
    let cluster = DevCluster::start(options.bugs(capture.planted())).await;
    let mut client = hand_over(&cluster, 1).await;
    exec(
        &mut cluster.connect("master-1").await,
        ("DEBUG", "SET-ACTIVE-EXPIRE", 0),
    )
    .await;
    write_long_keys(&mut client, 1).await;
    let server_port = cluster.port("master-2");
    wait_for_info(server_port, "master_link_status:up").await;
    let before = partial_syncs(server_port).await;

    capture.hold();
    cluster.kill("proxy-1");
    wait_for_info(server_port, "role:master").await;
    let mut server = connect(server_port).await;
    // A master looks for overdue keys ten times a second.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(keys(&mut server).await, KEYS);

    // With this extension, the pause can't end by itself. The next proxy has to end it.
    exec(&mut server, ("CLIENT", "PAUSE", 600_000, "WRITE")).await;
    cluster.dev("stop", "proxy-2").await;
    capture.release();
    cluster.dev("start", "proxy-2").await;
    assert_deletions_are_committed(cluster.port("proxy-2"), server_port, before, 1).await;
}

/// Waits until the server's `INFO replication` has `line`. A change of its role closes its connections, so each try opens another.
async fn wait_for_info(server_port: u16, line: &str) {
    eventually(line, SOON, || async {
        let mut server = try_connect(server_port).await.map_err(|e| e.to_string())?;
        let info = try_query::<String>(&mut server, ("INFO", "replication")).await;
        let info = info.map_err(|e| e.to_string())?;
        ensure(info.contains(line), info)
    })
    .await;
}

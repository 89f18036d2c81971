//! Tests that Redoubt leaves a server's `maxmemory` to its data, although the replication backlog counts towards that limit (H13).

mod promotion;

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, Server, config_set, ensure, eventually, exec, info_field, query, run_commands,
    try_connect, try_exec, wait_for_link,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
const MIB: usize = 1 << 20;
const POLICIES: [&str; 8] = [
    "noeviction",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
];

/// Starts two cells whose servers get `flags`.
async fn two_cells(flags: &str) -> DevCluster {
    let options = Options::default().cells(2).replicas(0).restart("never");
    DevCluster::start(options.flags("master", flags).flags("replay", "--compact=off")).await
}

/// Hands over to the cell `number`, and returns a client of its proxy.
async fn hand_over(cluster: &DevCluster, number: usize) -> MultiplexedConnection {
    let proxy = format!("proxy-{number}");
    eventually("a handover", SOON, || async {
        let (code, out, err) = cluster.admin(&["failover", "--to", &proxy]).await;
        ensure(code == 0, out + &err)
    })
    .await;
    client_of(cluster, &proxy).await
}

async fn client_of(cluster: &DevCluster, proxy: &str) -> MultiplexedConnection {
    eventually("a proxy that serves", SOON, || async {
        let mut client = try_connect(cluster.port(proxy)).await?;
        try_exec(&mut client, "DBSIZE").await.map(|()| client)
    })
    .await
}

/// Adds `bytes` to the replication stream, and no key to the dataset.
pub(super) async fn rewrite_one_key(client: &mut MultiplexedConnection, bytes: usize) {
    let value = vec![b'x'; MIB / 16];
    for _ in 0..bytes / value.len() {
        exec(client, ("SET", "rewritten", &value)).await;
    }
    exec(client, ("DEL", "rewritten")).await;
}

/// Writes keys of `bytes` each that expire in a day. The commands are short, so the keys don't fill the backlog. A full server may refuse
/// them.
pub(super) async fn write_keys(
    client: &mut MultiplexedConnection,
    numbers: std::ops::Range<usize>,
    bytes: usize,
) {
    for numbers in Vec::from_iter(numbers).chunks(50) {
        let mut writes = redis::pipe();
        for number in numbers {
            let key = format!("session:{number}");
            writes
                .setrange(&key, bytes as isize - 1, "x")
                .expire(&key, 86_400);
        }
        if let Err(error) = writes.exec_async(client).await {
            assert_eq!(error.code(), Some("OOM"), "{error}");
        }
    }
}

async fn keys(client: &mut MultiplexedConnection) -> usize {
    query(client, "DBSIZE").await
}

async fn wait_for_backlog(cluster: &DevCluster, server: &str, bytes: usize) {
    eventually("the backlog's size", SOON, || async {
        let size = info_field(
            &mut cluster.connect(server).await,
            "replication",
            "repl_backlog_size",
        )
        .await;
        ensure(
            size == bytes.to_string(),
            format!("{server} has {size}, not {bytes}"),
        )
    })
    .await;
}

/// Gives Redoubt and a stock master with a replica the same writes, which exceed the limit. Compares their numbers of keys before and after
/// a handover.
async fn compare_with_stock(limit: usize, policies: &[&str]) {
    let flags = format!("--maxmemory {limit} --repl-diskless-sync-delay 0");
    let cluster = two_cells(&flags).await;
    let master = Server::start(&Vec::from_iter(flags.split(' '))).await;
    let replica = Server::start(&["--replicaof", "127.0.0.1", &master.port.to_string()]).await;
    wait_for_link(replica.port, SOON).await;
    let (mut stock, mut serving) = (master.connect().await, 1);
    let mut client = hand_over(&cluster, serving).await;
    for conn in [&mut stock, &mut client] {
        rewrite_one_key(conn, (limit / 4).min(100 * MIB)).await;
    }
    for policy in policies {
        for conn in [&mut stock, &mut client] {
            run_commands(
                conn,
                &format!("FLUSHALL SYNC|CONFIG SET maxmemory-policy {policy}"),
            )
            .await;
        }
        for (moment, numbers) in [("before", 0..2200), ("after", 2200..2400)] {
            if moment == "after" {
                serving = 3 - serving;
                client = hand_over(&cluster, serving).await;
            }
            write_keys(&mut stock, numbers.clone(), limit / 2000).await;
            write_keys(&mut client, numbers.clone(), limit / 2000).await;
            let (kept, wanted) = (keys(&mut client).await, keys(&mut stock).await);
            let share = 100.0 * kept as f64 / wanted as f64;
            let result = format!(
                "{} MiB, {policy}, {moment} a handover: {kept} keys, {share:.1} % of {wanted}",
                limit / MIB
            );
            println!("{result}");
            assert!((1000..numbers.end).contains(&wanted) && share >= 95.0, "{result}");
        }
    }
}

#[tokio::test]
async fn h13_a_small_server_keeps_as_many_keys_as_a_stock_master() {
    compare_with_stock(16 * MIB, &["volatile-lru"]).await;
}

#[tokio::test]
#[ignore = "takes minutes: `make memory-limits` runs it"]
async fn h13_each_limit_and_policy_keeps_as_many_keys_as_a_stock_master() {
    for limit in [16, 100, 1024] {
        compare_with_stock(limit * MIB, &POLICIES).await;
    }
}

#[tokio::test]
async fn h13_the_backlog_follows_the_limit_before_it_costs_a_key() {
    let cluster = two_cells("--maxmemory-policy volatile-lru").await;
    let mut client = hand_over(&cluster, 1).await;
    write_keys(&mut client, 0..1000, 1000).await;
    rewrite_one_key(&mut client, 16 * MIB).await;
    // Both servers now have the largest backlog, and it holds more than the new limit.
    let mut client = hand_over(&cluster, 2).await;
    rewrite_one_key(&mut client, 16 * MIB).await;
    run_commands(&mut client, "CONFIG SET maxmemory 12mb|SET after 1").await;
    assert_eq!(keys(&mut client).await, 1001);
    wait_for_backlog(&cluster, "master-1", 768 * 1024).await;
    let mut client = hand_over(&cluster, 1).await;
    assert_eq!(keys(&mut client).await, 1001);

    config_set(&mut client, "maxmemory", "1gb").await;
    wait_for_backlog(&cluster, "master-1", 16 * MIB).await;
    config_set(&mut cluster.connect("master-1").await, "maxmemory", "512mb").await;
    wait_for_backlog(&cluster, "master-1", 8 * MIB).await;
}

/// The test gives the servers the parameters that release 0.1.1 leaves behind.
#[tokio::test]
async fn h13_a_new_proxy_shrinks_a_raised_backlog_but_not_a_chosen_one() {
    let cluster = two_cells("--maxmemory 128mb --repl-backlog-size 256mb").await;
    hand_over(&cluster, 1).await;
    cluster.dev("stop", "proxy-2").await;
    cluster.dev("stop", "proxy-1").await;
    // The master has served with its chosen size, and keeps it under a new proxy.
    cluster.dev("start", "proxy-1").await;
    config_set(&mut client_of(&cluster, "proxy-1").await, "maxmemory", "64mb").await;
    wait_for_backlog(&cluster, "master-1", 256 * MIB).await;
    config_set(&mut client_of(&cluster, "proxy-1").await, "maxmemory", "128mb").await;

    cluster.dev("stop", "proxy-1").await;
    for server in ["master-1", "master-2"] {
        config_set(&mut cluster.connect(server).await, "repl-backlog-ttl", "0").await;
    }
    for number in [1, 2] {
        cluster.dev("start", &format!("proxy-{number}")).await;
        wait_for_backlog(&cluster, &format!("master-{number}"), 2 * MIB).await;
    }
}

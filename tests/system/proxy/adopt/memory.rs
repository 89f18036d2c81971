//! Tests the adoption of a server that has a `maxmemory`.

use super::{ADOPT_TIMEOUT, Journal, SOON, connect_when_serving};
use crate::proxy::memory::{rewrite_one_key, write_keys};
use redoubt_tests::{
    Server, assert_contains, config_set, ensure, eventually, exec, info_field, query, redoubt, run_commands,
    succeeded, wait_for_log, words_of,
};
use std::cell::Cell;
use std::time::Duration;

const MIB: usize = 1 << 20;

async fn server_with_keys(flags: &str, keys: usize) -> Server {
    let flags =
        format!("--maxmemory 16mb --maxmemory-policy allkeys-lru --repl-diskless-sync-delay 0 {flags}");
    let server = Server::start(&words_of(flags.trim_end())).await;
    write_keys(&mut server.connect().await, 0..keys, 10_000).await;
    server
}

async fn field(server: &Server, section: &str, name: &str) -> usize {
    let value = info_field(&mut server.connect().await, section, name).await;
    value.parse().unwrap()
}

/// The backlog has 256 KiB, and each burst of writes overruns it.
#[tokio::test]
async fn h22_a_small_server_is_adopted_under_load_and_evicts_nothing() {
    let journal = Journal::start().await;
    let server = server_with_keys("--repl-backlog-size 16kb", 1000).await;
    let is_done = Cell::new(false);
    let load = async {
        let (mut direct, mut burst) = (server.connect().await, redis::pipe());
        for _ in 0..10 {
            burst.set("rewritten", vec![b'x'; 30_000]).incr("count", 1);
        }
        while !is_done.get() {
            burst.exec_async(&mut direct).await.unwrap();
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
    };
    let adoption = async {
        let adopting = journal.adopt(&server);
        // Without a proxy, the server writes many times as much as its backlog holds.
        eventually("20 MiB of writes", SOON, || async {
            let offset = field(&server, "replication", "master_repl_offset").await;
            ensure(offset > 20 * MIB, adopting.log())
        })
        .await;
        let proxy = journal.proxy(&server, "cell-1");
        assert!(adopting.wait_for_exit(2 * SOON).await.success());
        is_done.set(true);
        proxy
    };
    let ((), (_proxy, port)) = tokio::join!(load, adoption);
    assert_eq!(field(&server, "stats", "evicted_keys").await, 0);
    run_commands(&mut connect_when_serving(port).await, "SET last 1").await;
    journal.assert_exports(&server, "adopted.rdb").await;
}

#[tokio::test]
async fn h22_a_full_server_is_adopted_only_with_consent() {
    let journal = Journal::start().await;
    let server = server_with_keys("", 2000).await;
    let _proxy = journal.proxy(&server, "cell-1");
    let (endpoints, dir) = (&journal.endpoints, journal.dir.path().display());
    let command = format!("adopt --endpoints {endpoints} --dir {dir} {}", server.address());
    let (code, _, err) = redoubt(&words_of(&command)).await;
    assert_eq!(code, 1, "{err}");
    assert_contains(
        &err,
        &["may evict keys", "Raise its `maxmemory` by 2 MiB", "--yes"],
    );
    assert_eq!(field(&server, "replication", "repl_backlog_active").await, 0);
    succeeded(redoubt(&words_of(&format!("{command} --yes"))).await);
    // A finished adoption needs no memory, so its repetition asks nothing.
    succeeded(redoubt(&words_of(&command)).await);
}

#[tokio::test]
async fn h22_a_raised_backlog_shrinks_only_after_the_adoption() {
    let journal = Journal::start().await;
    let server = server_with_keys("", 100).await;
    let mut direct = server.connect().await;
    config_set(&mut direct, "maxmemory", "0").await;
    let adopting = journal.adopt(&server);
    wait_for_log("has caught up with the server", SOON, || adopting.log()).await;
    adopting.kill().await;
    // Only the large backlog has these writes. The journal lacks too many for a proxy to serve.
    config_set(&mut direct, "maxmemory", "300mb").await;
    rewrite_one_key(&mut direct, 33 * MIB).await;
    let (proxy, port) = journal.proxy(&server, "cell-1");
    wait_for_log("no proxy has served the adopted server yet", SOON, || proxy.log()).await;
    assert!(
        journal
            .adopt(&server)
            .wait_for_exit(ADOPT_TIMEOUT)
            .await
            .success()
    );
    run_commands(&mut connect_when_serving(port).await, "SET last 1").await;
    eventually("a smaller backlog", SOON, || async {
        let size = field(&server, "replication", "repl_backlog_size").await;
        ensure(size <= 75 * MIB, size)
    })
    .await;
}

#[tokio::test]
async fn h22_an_adopted_master_keeps_direct_writes_in_unused_memory_until_its_data_needs_it() {
    let journal = Journal::start().await;
    let server = server_with_keys("--maxmemory 64mb", 100).await;
    let (proxy, _) = journal.proxy(&server, "cell-1");
    assert!(
        journal
            .adopt(&server)
            .wait_for_exit(ADOPT_TIMEOUT)
            .await
            .success()
    );
    let wait_for_size = async |sizes: std::ops::Range<usize>| {
        eventually("the backlog's size", SOON, || async {
            let size = field(&server, "replication", "repl_backlog_size").await;
            ensure(sizes.contains(&size), size)
        })
        .await;
    };
    wait_for_size(12 * MIB..16 * MIB).await;
    proxy.stop().await;
    let mut direct = server.connect().await;
    rewrite_one_key(&mut direct, 8 * MIB).await;
    exec(&mut direct, ("SET", "direct", 1)).await;
    let (_proxy, port) = journal.proxy(&server, "cell-1");
    let mut client = connect_when_serving(port).await;
    assert_eq!(query::<u8>(&mut client, ("EXISTS", "direct")).await, 1);
    write_keys(&mut client, 100..4500, 10_000).await;
    wait_for_size(MIB..10 * MIB).await;
    assert_eq!(field(&server, "stats", "evicted_keys").await, 0);
}

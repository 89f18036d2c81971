//! Tests that cluster clients work unchanged.

mod libraries;
mod rolling;
mod shapes;
mod tools;

use crate::support::LONG_LEASE;
use redoubt_tests::sharded::{CellOptions, Sharded, StockCluster, key_in_slot};
use redoubt_tests::{REDIS_SERVER, RawClient, exec, on_path, query, stock_server};
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn check_clients(server: PathBuf, cli: &Path) {
    let options = CellOptions::default().server(server);
    // These settings make the stock servers learn about their replicas sooner.
    let gossip = "--cluster-node-timeout 3000 --repl-ping-replica-period 1";
    let stock_options = options.clone().flags("server", gossip);
    let ours = async {
        let mut dataset = Sharded::start(3, 0, options.clone().flags("proxy", LONG_LEASE)).await;
        for shard in [1, 1, 2, 2] {
            dataset.add_cell(shard).start().await;
        }
        // The master of the third shard crashes later.
        dataset.options = options;
        dataset.start_cells([3], 2).await;
        let shapes = shapes::settled_shapes_at(dataset.port(1).await).await;
        tools::check(&mut dataset, cli).await;
        libraries::check(&mut dataset).await;
        shapes
    };
    let (shapes, stock) = tokio::join!(ours, StockCluster::start(3, 1, &stock_options));
    shapes::check(shapes, stock.ports[0]).await;
}

#[tokio::test]
async fn cluster_clients_work_on_redis_7_0() {
    check_clients(on_path(REDIS_SERVER), &on_path("redis-cli")).await;
}

#[tokio::test]
async fn cluster_clients_work_on_the_newest_redis() {
    let server = stock_server("redis-8.8.0");
    check_clients(server.clone(), &server.with_file_name("bin/redis-cli")).await;
}

#[tokio::test]
async fn cluster_clients_work_on_the_newest_valkey() {
    check_clients(stock_server("valkey-9.1.2"), &on_path("redis-cli")).await;
}

/// A library may hide an error by repeating the command. These clients only follow `MOVED`.
#[tokio::test]
async fn a_move_shows_clients_nothing_but_moved() {
    let dataset = &Sharded::start(2, 1, CellOptions::default().flags("proxy", LONG_LEASE)).await;
    let (channel, is_done) = (key_in_slot(0, "channel"), &Cell::new(false));
    let event = |kind: &str, count: u8| {
        let (kind_bytes, channel_bytes) = (kind.len(), channel.len());
        format!("*3\r\n${kind_bytes}\r\n{kind}\r\n${channel_bytes}\r\n{channel}\r\n:{count}\r\n")
    };
    let subscribe: &[&[u8]] = &[b"SSUBSCRIBE", channel.as_bytes()];
    let count = |slot| async move {
        let (mut client, key, mut count) = (dataset.client(), key_in_slot(slot, "counter"), 0);
        while !is_done.get() {
            count += 1;
            assert_eq!(client.query::<u64>(("INCR", &key)).await, count);
            assert_eq!(client.query::<u64>(("GET", &key)).await, count);
        }
        client.redirections
    };
    let moves = async {
        for (source, target) in [(1, 2), (2, 1)].repeat(2) {
            let mut subscriber = RawClient::connect(dataset.port(source).await).await;
            subscriber
                .exchange(subscribe, &event("ssubscribe", 1), TIMEOUT)
                .await;
            dataset.move_slots(source, target, "0-127").await;
            subscriber.expect(&event("sunsubscribe", 0), TIMEOUT).await;
            let moved = format!("-MOVED 0 127.0.0.1:{}\r\n", dataset.port(target).await);
            subscriber.exchange(subscribe, &moved, TIMEOUT).await;
        }
        is_done.set(true);
    };
    let (first, last, other, ()) = tokio::join!(count(0), count(127), count(128), moves);
    assert!(
        (1..=4).contains(&first) && (1..=4).contains(&last),
        "{first} and {last} redirections"
    );
    assert_eq!(other, 0, "a slot that stays is redirected");
}

#[tokio::test]
async fn the_other_shards_do_not_notice_a_failover() {
    let mut dataset = Sharded::start(2, 0, CellOptions::default().flags("proxy", LONG_LEASE)).await;
    for _ in 0..2 {
        dataset.add_cell(1).start().await;
    }
    dataset.options = CellOptions::default();
    dataset.start_cells([2], 2).await;
    let (mut conn, master) = (dataset.connect(1).await, dataset.record(1).await.master);
    let mut subscriber = RawClient::connect(dataset.port(1).await).await;
    subscriber.subscribe("news", TIMEOUT).await;
    dataset.client().exec(("SET", "a", "kept")).await;

    // Shard 1 serves while shard 2 has no master, and throughout the takeover.
    let (serving, standby) = (dataset.serving_index(2).await, dataset.standby(2).await);
    let next = standby.address();
    dataset.cells[serving].kill().await;
    let count_until_redirected = async {
        for count in 1.. {
            assert_eq!(query::<u64>(&mut conn, ("INCR", "b")).await, count);
            let nodes: String = query(&mut conn, ("CLUSTER", "NODES")).await;
            if nodes
                .lines()
                .any(|line| line.contains(&next) && line.ends_with("-16383"))
            {
                assert!(count > 1, "shard 1 has waited for the takeover");
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let counted = tokio::time::timeout(TIMEOUT, count_until_redirected).await;
    counted.expect("shard 1 names the next master of shard 2");

    assert_eq!(dataset.client().query::<String>(("GET", "a")).await, "kept");
    exec(&mut dataset.connect(2).await, ("PUBLISH", "news", "x")).await;
    subscriber
        .expect("*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nx\r\n", TIMEOUT)
        .await;
    assert_eq!(dataset.record(1).await.master, master);
}

//! Runs shards on each kind of server, with each `cluster-*` parameter. The key `b` is in slot 3300 of shard 1, and `a` is in shard 2.

use crate::shards::wait_until_fed;
use crate::support::LONG_LEASE;
use redoubt_tests::sharded::{CellOptions, Sharded};
use redoubt_tests::{
    REDIS_SERVER, RawClient, Server, assert_contains, exec, on_path, query, stock_server, succeeded,
    try_exec, wait_for_log_with_all, wait_for_successor, words_of,
};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);
const SUCCESSOR_WAIT: Duration = Duration::from_secs(60);

/// The parameters that may have any value, with a value for each of two shards. `CONFIG GET *` hides some of them.
const HARMLESS: &str = "\
    allow-pubsubshard-when-down no yes
    allow-reads-when-down yes no
    announce-bus-port 1 0
    announce-client-ipv4 127.0.0.3 127.0.0.1
    announce-client-ipv6 ::1 ::1
    announce-client-port 2 0
    announce-client-tls-port 3 0
    announce-hostname a.invalid b.invalid
    announce-human-nodename first second
    announce-ip 127.0.0.2 ::1
    announce-port 0 4
    announce-tls-port 0 5
    blacklist-ttl 0 1000000000
    compatibility-sample-ratio 100 1
    config-file first.conf second.conf
    config-save-behavior best-effort sync
    link-sendbuf-limit 16kb 1gb
    manual-failover-timeout 1 1000000000
    message-gossip-perc 1 100
    migration-barrier 0 1000
    node-timeout 315360000000 15768000000000
    ping-interval 1 1000000000
    preferred-endpoint-type hostname unknown-endpoint
    replica-validity-factor 0 2147483647
    slot-migration-handoff-max-lag-bytes 0 1gb
    slot-migration-log-max-len 0 1
    slot-migration-max-archived-tasks 1 1000
    slot-migration-sync-buffer-drain-timeout 0 1
    slot-migration-write-pause-timeout 0 1
    slot-stats-enabled yes no";
/// The parameters with a value that the proxy refuses.
const REFUSED: &str = "\
    allow-replica-migration no
    databases 2
    link-sendbuf-limit 1
    node-timeout 15000
    replica-no-failover no
    require-full-coverage yes";
/// Two aliases, and the parameters that every cell of the tests sets.
const OTHERS: [&str; 4] = ["slave-no-failover", "slave-validity-factor", "enabled", "port"];

/// Returns the rows of `table` whose parameter `plain` has, with the parameter's full name.
async fn rows(table: &'static str, plain: &Server) -> Vec<(String, Vec<&'static str>)> {
    let (mut conn, mut rows) = (plain.connect().await, Vec::new());
    for line in table.lines() {
        let words = Vec::from_iter(line.split_whitespace());
        let name = format!("cluster-{}", words[0]);
        let found: Vec<String> = query(&mut conn, ("CONFIG", "GET", &name)).await;
        rows.extend((!found.is_empty()).then(|| (name, words[1..].to_vec())));
    }
    rows
}

fn options(server: &Path, rows: &[(String, Vec<&str>)], column: usize) -> CellOptions {
    let options = CellOptions::default().server(server).flags("proxy", LONG_LEASE);
    rows.iter().fold(options, |options, (name, values)| {
        options.flags("server", &format!("--{name} {}", values[column]))
    })
}

/// Hands over to the cell with this index.
async fn hand_over(dataset: &Sharded, index: usize) {
    let cell = &dataset.cells[index];
    dataset.nodes.hand_over(&cell.journal, Some(&cell.name)).await;
}

async fn check_parameters(server: &Path) {
    let (plain, mut dataset) = tokio::join!(
        Server::start_program(server, &[]),
        Sharded::start(2, 0, CellOptions::default())
    );
    let (harmless, refused) = (rows(HARMLESS, &plain).await, rows(REFUSED, &plain).await);
    let listed: BTreeMap<String, String> =
        query(&mut plain.connect().await, ("CONFIG", "GET", "cluster-*")).await;
    for name in listed.keys() {
        let has_row = harmless.iter().chain(&refused).any(|(known, _)| known == name);
        let is_other = OTHERS.contains(&name.trim_start_matches("cluster-"));
        assert!(has_row || is_other, "try {name}, and add it to a table");
    }

    for shard in [1, 1, 2, 2] {
        dataset.options = options(server, &harmless, shard - 1);
        dataset.add_cell(shard).start().await;
    }
    dataset.options = options(server, &refused, 0);
    dataset.add_cell(1).start().await;
    let unfit = dataset.cells.pop().unwrap();
    let names = Vec::from_iter(refused.iter().map(|(name, _)| name.as_str()));
    wait_for_log_with_all(&names, SOON, || unfit.proxy.log()).await;
    drop(unfit);
    dataset.wait_until_serving().await;

    for key in ["a", "b"] {
        dataset.client().exec(("SET", key, 1)).await;
    }
    for shard in [1, 2] {
        // The cells 0 and 1 belong to the first shard, and 2 and 3 to the second.
        hand_over(&dataset, dataset.serving_index(shard).await ^ 1).await;
    }
    for (shard, other, foreign_key) in [(1, 2, "a"), (2, 1, "b")] {
        check_view(&dataset, shard, dataset.port(other).await, foreign_key).await;
    }
    for (source, target, count) in [(1, 2, 2), (2, 1, 3)] {
        dataset.move_slots(source, target, "3300").await;
        assert_eq!(dataset.client().query::<u64>(("INCR", "b")).await, count);
    }
    // The former masters have become replicas again.
    for (shard, key, count) in [(1, "b", 4), (2, "a", 2)] {
        wait_until_fed(dataset.standby(shard).await.server_port).await;
        dataset.serving(shard).await.server.kill().await;
        let reply: u64 = query(&mut dataset.connect(shard).await, ("INCR", key)).await;
        assert_eq!(reply, count);
    }
}

/// Checks that `shard` sends its clients and its messages to the proxy on `other_port`.
async fn check_view(dataset: &Sharded, shard: usize, other_port: u16, foreign_key: &str) {
    let mut conn = dataset.connect(shard).await;
    let moved = try_exec(&mut conn, ("GET", foreign_key)).await.unwrap_err();
    assert_eq!(
        moved.redirect_node().unwrap().0,
        format!("127.0.0.1:{other_port}")
    );
    for subcommand in ["SLOTS", "SHARDS", "NODES"] {
        let reply: redis::Value = query(&mut conn, ("CLUSTER", subcommand)).await;
        assert_contains(&format!("{reply:?}"), &["127.0.0.1", &other_port.to_string()]);
    }
    let mut subscriber = RawClient::connect(other_port).await;
    subscriber.subscribe("c", SOON).await;
    exec(&mut conn, ("PUBLISH", "c", "m")).await;
    subscriber
        .expect("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n", SOON)
        .await;
}

#[tokio::test]
async fn each_parameter_of_redis_7_0_works_or_is_named() {
    check_parameters(&on_path(REDIS_SERVER)).await;
}

#[tokio::test]
async fn each_parameter_of_the_newest_redis_works_or_is_named() {
    check_parameters(&stock_server("redis-8.8.0")).await;
}

#[tokio::test]
async fn each_parameter_of_the_newest_valkey_works_or_is_named() {
    check_parameters(&stock_server("valkey-9.1.2")).await;
}

#[tokio::test]
async fn valkey_is_refused_with_a_timeout_that_keeps_it_from_connecting() {
    let options = CellOptions::default().server(stock_server("valkey-9.1.2"));
    let options = options.flags("server", "--cluster-node-timeout 99999999999999");
    let mut dataset = Sharded::start(1, 0, options).await;
    let cell = dataset.add_cell(1);
    cell.start().await;
    wait_for_log_with_all(&["refused: ", "`cluster-node-timeout"], SOON, || cell.proxy.log()).await;
}

/// In cluster mode, Redis 7.0 and Valkey 9 report 16 databases, and the versions between them report one.
async fn check_upgrades(servers: [&str; 2]) {
    let mut dataset = Sharded::start(1, 1, CellOptions::default()).await;
    dataset.client().exec(("SET", "b", 0)).await;
    for (count, server) in (1..).zip(servers) {
        dataset.options = CellOptions::default().server(stock_server(server));
        dataset.start_cells([1], 1).await;
        let (journal, name) = (&*dataset.cells[count].journal, &*dataset.cells[count].name);
        wait_for_successor(&dataset.nodes.client(journal), Some(name), SUCCESSOR_WAIT).await;
        let failover = [
            "failover",
            "--journal",
            journal,
            "--to",
            name,
            "--accept-newer-server",
        ];
        dataset.nodes.run(&failover).await;
        dataset.cells[count - 1].kill().await;
        assert_eq!(dataset.client().query::<usize>(("INCR", "b")).await, count);
        let (_, health, _) = dataset.admin(&["health"]).await;
        // The killed cell may have reported its old version first. That problem's remedy mentions `databases` too.
        let mut causes = health.lines().filter(|line| line.contains("data-1:"));
        assert!(!causes.any(|cause| cause.contains("databases")), "{health}");
    }
    succeeded(
        dataset
            .admin(&words_of("compact --journal data-1 --timeout 1m"))
            .await,
    );
}

#[tokio::test]
async fn a_shard_is_upgraded_to_the_newest_redis() {
    check_upgrades(["redis-7.2.4", "redis-8.8.0"]).await;
}

#[tokio::test]
async fn a_shard_is_upgraded_to_the_newest_valkey() {
    check_upgrades(["valkey-8.1.8", "valkey-9.1.2"]).await;
}

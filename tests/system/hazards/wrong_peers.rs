//! Tests H26 with real processes. In this hazard, an address or a setting points to a *stranger*: a program that does not belong to this
//! journal.

use futures_util::future::join_all;
use redoubt_tests::{
    Cell, Forward, NodeSet, Program, RawClient, Server, connect, ensure, eventually, free_port, query,
    redoubt_with_env, take_over_and_write, wait_for_log, words_of,
};
use rustix::process::Signal;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
const SMALL: &str = "--editlog-bytes 4MiB --reserve-bytes 8MiB";

async fn wait_for_program_log(program: &Program, words: &str) {
    wait_for_log(words, SOON, || program.log()).await;
}

/// Connects once the port listens, and sends one command.
async fn send(port: u16, command: &[&[u8]]) -> RawClient {
    eventually("a port that listens", SOON, || {
        tokio::net::TcpStream::connect(("127.0.0.1", port))
    })
    .await;
    let mut client = RawClient::connect(port).await;
    client.send(command).await;
    client
}

/// Starts a replay of the journal `default`. Returns it with its port.
fn replay(nodes: &NodeSet, flags: &[&str]) -> (Program, u16) {
    let port = free_port();
    let common_flags = [
        format!("--endpoints={}", nodes.endpoints()),
        format!("--listen=127.0.0.1:{port}"),
        format!("--compact-dir={}", nodes.dir().display()),
    ];
    let args = [&common_flags.each_ref().map(String::as_str), flags].concat();
    let log = nodes.dir().join(format!("replay-{port}.log"));
    (Program::start("redoubt-replay", &args, &log), port)
}

async fn keys_at(port: u16) -> u64 {
    query(&mut connect(port).await, "DBSIZE").await
}

#[tokio::test]
async fn h26_a_standby_forwards_clients_only_to_the_process_that_holds_the_epoch() {
    let (nodes, other_nodes) = tokio::join!(NodeSet::start(SMALL), NodeSet::start(SMALL));
    let (stock, other_cell) = (
        Server::start(&[]).await,
        Cell::start(&other_nodes, "default").await,
    );
    let address = Forward::start(stock.port).await;
    let advertise = format!("--advertise=127.0.0.1:{}", address.port);
    let writer = Cell::start_with(&nodes, "default", "default", &[&advertise, "--lease-ms=60000"]).await;
    tokio::join!(writer.wait_until_serving(), other_cell.wait_until_serving());

    for (round, stranger) in (1..).zip([stock.port, other_cell.port]) {
        address.set_target(stranger);
        let standby = Cell::start(&nodes, "default").await;
        let mut client = send(standby.port, &[b"INCR", b"count"]).await;
        wait_for_program_log(standby.proxy.program(), "another program answers there").await;
        address.set_target(writer.port);
        client.expect(&format!(":{round}\r\n"), SOON).await;
        assert_eq!(keys_at(stranger).await, 0);
    }
}

#[tokio::test]
async fn h26_a_standby_that_takes_over_no_longer_reports_that_it_cannot_forward() {
    let (nodes, stock) = tokio::join!(NodeSet::start(SMALL), Server::start(&[]));
    let advertise = format!("--advertise={}", stock.address());
    let writer = Cell::start_with(&nodes, "default", "default", &[&advertise]).await;
    writer.wait_until_serving().await;
    // A client with its own connection stays in the task that has tried to forward it.
    let flags = ["--release-deadline-ms=60000", "--shared-upstream=false"];
    let standby = Cell::start_with(&nodes, "default", "default", &flags).await;
    let endpoints = &nodes.endpoints();
    let wait_for_report = |is_reported: bool| {
        eventually("the status", SOON, move || async move {
            let (_, status, _) = redoubt_with_env(&[], &["status", "--endpoints", endpoints]).await;
            ensure(
                status.contains("can't forward its clients") == is_reported,
                status,
            )
        })
    };
    let mut client = send(standby.port, &[b"INCR", b"count"]).await;
    wait_for_report(true).await;
    writer.proxy.signal(Signal::TERM);
    client.expect(":1\r\n", SOON).await;
    wait_for_report(false).await;
}

#[tokio::test]
async fn h26_a_proxy_writes_only_to_the_cluster_of_its_setting() {
    let nodes = NodeSet::start(SMALL).await;
    let journal = nodes.client("default");
    let wrong = Cell::start_with(&nodes, "default", "default", &["--cluster", &"1".repeat(32)]).await;
    wait_for_program_log(wrong.proxy.program(), "wrong cluster").await;
    let described = journal.describe(SOON).await.unwrap();
    assert_eq!(described.writer.epoch, None);
    let right = Cell::start_with(
        &nodes,
        "default",
        "default",
        &["--cluster", &described.cluster.to_string()],
    )
    .await;
    right.wait_until_serving().await;
}

#[tokio::test]
async fn h26_a_standby_fed_from_another_journal_refuses_reads_and_the_lease() {
    const WHY: &str = "its replay feeds the server from another journal";
    let nodes = NodeSet::start(SMALL).await;
    nodes.create(&["orders"]).await;
    let (orders, other) = (
        Cell::start(&nodes, "orders").await,
        Cell::start(&nodes, "default").await,
    );
    send(orders.port, &[b"SET", b"key", b"own"])
        .await
        .expect("+OK\r\n", SOON)
        .await;
    // Make the other journal longer than `orders`. A server that replicates the other journal then seems up to date, judging by its offset
    // alone.
    send(other.port, &[b"SET", b"key", &[b'x'; 4096]])
        .await
        .expect("+OK\r\n", SOON)
        .await;

    let stale = free_port();
    let flags = ["--name=wrong", &format!("--stale-reads=127.0.0.1:{stale}")];
    let wrong = Cell::start_with(&nodes, "orders", "default", &flags).await;
    let journal = nodes.client("orders");
    eventually("a report of the foreign stream", SOON, || async {
        let nodes = journal.status().await;
        let cells = nodes
            .into_iter()
            .filter_map(|(_, status)| status.ok())
            .flat_map(|status| status.cells);
        let unfit: String = cells.map(|(cell, _)| cell.unfit).collect();
        unfit.contains(WHY).then_some(()).ok_or(unfit)
    })
    .await;
    // In the proxy's first 10 s, the master answers in place of this server.
    eventually("a refused read", SOON, || async {
        let reply = send(stale, &[b"GET", b"key"]).await.read(SOON).await.unwrap();
        if reply.starts_with(b"-STALE") {
            return Ok(());
        }
        assert_eq!(String::from_utf8_lossy(&reply), "$3\r\nown\r\n");
        Err("the master answers".to_owned())
    })
    .await;

    orders.proxy.signal(Signal::TERM);
    wait_for_program_log(wrong.proxy.program(), &format!("refused: {WHY}")).await;
    let _next = Cell::start(&nodes, "orders").await;
    send(wrong.port, &[b"GET", b"key"])
        .await
        .expect("$3\r\nown\r\n", SOON)
        .await;
}

#[tokio::test]
async fn every_command_refuses_the_nodes_of_another_cluster() {
    let nodes = NodeSet::start(SMALL).await;
    nodes.create(&["orders"]).await;
    let (endpoints, other) = (nodes.endpoints(), "1".repeat(32));
    let file = nodes.dir().join("export.rdb");
    let commands = [
        "status",
        "tail",
        "events",
        "verify",
        "compact",
        "failover",
        "bootstrap",
        "journal list",
        "journal create carts",
        "journal quota orders --disk-quota 1GiB",
        "journal delete orders --confirm orders",
        "member list",
        "member remove journal-3",
        &format!("member move journal-3 {}", nodes.address(2)),
        &format!("export {}", file.display()),
        &format!("restore --to-offset 0 --rdb {}", file.display()),
    ];
    let refusals = commands.map(|command| async {
        let words: Vec<_> = command.split(' ').chain(["--endpoints", &endpoints]).collect();
        let (code, out, err) = redoubt_with_env(&[("REDOUBT_CLUSTER", other.clone())], &words).await;
        (code == 0 || !err.contains(&other)).then(|| format!("{words:?}: {code}: {out}{err}"))
    });
    let accepted: Vec<_> = join_all(refusals).await.into_iter().flatten().collect();
    assert!(accepted.is_empty(), "{accepted:#?}");
}

#[tokio::test]
async fn a_replay_copies_only_the_cluster_of_its_setting() {
    let nodes = NodeSet::start(SMALL).await;
    take_over_and_write(&nodes.client("default"), b"key", b"value").await;
    let (other, target) = ("1".repeat(32), Server::start(&[]).await);
    let archive = nodes.dir().join("archive");
    let (feeds, port) = replay(
        &nodes,
        &["--cluster", &other, "--archive", archive.to_str().unwrap()],
    );
    let replica = Server::start(&["--replicaof", "127.0.0.1", &port.to_string()]).await;
    let into = [
        format!("--endpoints={}", nodes.endpoints()),
        format!("--cluster={other}"),
        format!("--into=redis://{}", target.address()),
    ];
    let log = nodes.dir().join("into.log");
    let writes = Program::start("redoubt-replay", &into.each_ref().map(String::as_str), &log);
    tokio::join!(
        wait_for_program_log(&feeds, &other),
        wait_for_program_log(&writes, &other)
    );
    assert_eq!((keys_at(replica.port).await, keys_at(target.port).await), (0, 0));
    assert!(!archive.exists());
}

#[tokio::test]
async fn compaction_does_not_take_a_stranger_at_a_replicas_address_for_the_replica() {
    let nodes = NodeSet::start(SMALL).await;
    let journal = nodes.client("default");
    take_over_and_write(&journal, b"key", b"value").await;
    // The stranger has the same data, so only its replid distinguishes it from the replica.
    let stranger = Server::start(&["--repl-diskless-sync-delay", "0"]).await;
    let mut client = send(stranger.port, &[b"SET", b"key", b"value"]).await;
    client.expect("+OK\r\n", SOON).await;
    let (compacts, port) = replay(&nodes, &[]);
    let (port, announced) = (port.to_string(), stranger.port.to_string());
    let line = format!("--replicaof 127.0.0.1 {port} --replica-announce-port {announced}");
    let _replica = Server::start(&words_of(&line)).await;

    nodes.run(&["compact", "--timeout", "0s"]).await;
    wait_for_program_log(&compacts, "is not committed in this journal").await;
    assert_eq!(journal.describe(SOON).await.unwrap().base, None);
}

#[tokio::test]
async fn a_sentinel_port_names_no_cell_of_another_cluster() {
    let nodes = NodeSet::start(SMALL).await;
    let (serving, sentinel) = (Cell::start(&nodes, "default").await, free_port());
    serving.wait_until_serving().await;
    let flags = [
        "--cluster",
        &"1".repeat(32),
        &format!("--sentinel=127.0.0.1:{sentinel}"),
    ];
    let wrong = Cell::start_with(&nodes, "default", "default", &flags).await;
    wait_for_program_log(wrong.proxy.program(), "wrong cluster").await;
    let mut client = send(sentinel, &[b"SENTINEL", b"get-master-addr-by-name", b"mymaster"]).await;
    let reply = String::from_utf8(client.read(SOON).await.unwrap()).unwrap();
    assert!(
        !reply.is_empty() && !reply.contains(&serving.port.to_string()),
        "{reply}"
    );
}

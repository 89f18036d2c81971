//! H26 with real processes: an address or a setting leads to a program that is not part of the journal.

use redoubt_tests::{Cell, Forward, NodeSet, Raw, Server, connect, eventually, free_port};
use redoubt_types::HolderId;
use rustix::process::Signal;
use std::future::ready;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
const SMALL: &str = "--editlog-bytes 4MiB --reserve-bytes 8MiB";

async fn logs(cell: &Cell, words: &str) {
    eventually(words, SOON, || {
        let log = cell.proxy.log();
        ready(log.contains(words).then_some(()).ok_or(log))
    })
    .await;
}

/// Connects once the port listens, and sends one command.
async fn send(port: u16, command: &[&[u8]]) -> Raw {
    eventually("a port that listens", SOON, || {
        tokio::net::TcpStream::connect(("127.0.0.1", port))
    })
    .await;
    let mut client = Raw::connect(port).await;
    client.send(command).await;
    client
}

async fn keys_at(port: u16) -> u64 {
    redis::cmd("DBSIZE")
        .query_async(&mut connect(port).await)
        .await
        .unwrap()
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
    tokio::join!(writer.serves(), other_cell.serves());

    for (round, stranger) in (1..).zip([stock.port, other_cell.port]) {
        address.lead_to(stranger);
        let standby = Cell::start(&nodes, "default").await;
        let mut client = send(standby.port, &[b"INCR", b"count"]).await;
        logs(&standby, "another program answers there").await;
        address.lead_to(writer.port);
        client.expect(&format!(":{round}\r\n"), SOON).await;
        assert_eq!(keys_at(stranger).await, 0);
    }
}

#[tokio::test]
async fn h26_a_writer_of_an_earlier_release_gets_clients_only_while_it_renews_its_lease() {
    let nodes = NodeSet::start(SMALL).await;
    // An earlier proxy answers a standby as a stock server does, and its holder id has no tag.
    let (earlier, holder) = (Server::start(&[]).await, HolderId::new(1).unwrap());
    let (journal, address) = (nodes.client("default"), earlier.address());
    let grant = journal
        .acquire_at(holder, ("earlier", &address), 2 * SOON, SOON)
        .await
        .unwrap();

    let standby = Cell::start(&nodes, "default").await;
    let mut client = send(standby.port, &[b"INCR", b"count"]).await;
    logs(&standby, "clients wait until the writer renews its lease").await;
    client
        .stays_silent(Duration::from_millis(500), "the writer may be dead")
        .await;
    assert_eq!(keys_at(earlier.port).await, 0);

    let renews = async {
        loop {
            journal.renew(grant.epoch, holder, SOON).await.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        biased;
        () = client.expect(":1\r\n", SOON) => {}
        () = renews => {}
    }
}

#[tokio::test]
async fn h26_a_proxy_writes_only_to_the_cluster_of_its_setting() {
    let nodes = NodeSet::start(SMALL).await;
    let journal = nodes.client("default");
    let wrong = Cell::start_with(&nodes, "default", "default", &["--cluster", &"1".repeat(32)]).await;
    logs(&wrong, "wrong cluster").await;
    let described = journal.describe(SOON).await.unwrap();
    assert_eq!(described.writer.epoch, None);
    let right = Cell::start_with(
        &nodes,
        "default",
        "default",
        &["--cluster", &described.cluster.to_string()],
    )
    .await;
    right.serves().await;
}

#[tokio::test]
async fn h26_a_standby_whose_replay_reads_another_journal_neither_answers_reads_nor_keeps_the_lease() {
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
    // The other journal is longer, so its offsets look recent.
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
    send(stale, &[b"GET", b"key"]).await.begins("-STALE", SOON).await;

    orders.proxy.signal(Signal::TERM);
    logs(&wrong, &format!("refused: {WHY}")).await;
    let _next = Cell::start(&nodes, "orders").await;
    send(wrong.port, &[b"GET", b"key"])
        .await
        .expect("$3\r\nown\r\n", SOON)
        .await;
}

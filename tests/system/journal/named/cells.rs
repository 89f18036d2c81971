//! Cells of several journals share hosts. A client of one journal never reaches the master of another journal.

use super::{SMALL_FILES, SOON};
use redoubt_tests::{Cell, NodeSet, RawClient, ensure, eventually};
use redoubt_types::HolderId;

#[tokio::test]
async fn h18_a_standby_passes_no_client_to_another_journal_at_its_writers_address() {
    let nodes = NodeSet::start(SMALL_FILES).await;
    nodes.create(&["orders", "order"]).await;
    let serving = Cell::start(&nodes, "orders").await;
    serving.wait_until_serving().await;
    let standby = Cell::start(&nodes, "orders").await;
    standby.wait_until_serving().await;

    for journal in ["order", "default"] {
        // Simulate a dead writer. The journal records an address for that writer, but a cell of `orders` now
        // serves at that address.
        let (address, holder) = (format!("127.0.0.1:{}", serving.port), HolderId::new(1).unwrap());
        let writer = nodes.client(journal);
        writer
            .acquire_at(holder, ("dead", &address), 10 * SOON, SOON)
            .await
            .unwrap();
        let stranger = Cell::start(&nodes, journal).await;
        eventually("a proxy that listens", SOON, || {
            tokio::net::TcpStream::connect(("127.0.0.1", stranger.port))
        })
        .await;
        let mut client = RawClient::connect(stranger.port).await;
        client.send(&[b"SET", b"stray", b"1"]).await;
        eventually("a refusal by the other cell", SOON, || async {
            let log = stranger.proxy.log();
            ensure(log.contains("can't forward clients to dead"), log)
        })
        .await;
    }
    let mut client = RawClient::connect(standby.port).await;
    client.exchange(&[b"DBSIZE"], ":0\r\n", SOON).await;
}

//! A readiness probe passes only when it is safe to stop another node or cell.

use crate::privileged::packages::SOON;
use redoubt_tests::{DevCluster, NodeSet, Options, eventually, run_commands};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const OR_DOWN: &str = "/ready?or-others-down";

/// Waits until a route answers with this status, and with this text in its reason.
async fn wait_for_status(address: &str, route: &str, status: u16, reason: &str) {
    eventually(&format!("{status} for {route}: {reason}"), SOON, || async {
        let request = async {
            let mut stream = TcpStream::connect(address).await?;
            stream
                .write_all(format!("GET {route} HTTP/1.0\r\n\r\n").as_bytes())
                .await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await.map(|_| response)
        };
        let response = request.await.map_err(|error| error.to_string())?;
        let is_expected = response.contains(&format!(" {status} ")) && response.contains(reason);
        is_expected.then_some(()).ok_or(response)
    })
    .await;
}

#[tokio::test]
async fn a_node_is_ready_only_as_a_voter_with_a_leader() {
    let mut nodes = NodeSet::open(tempfile::tempdir().unwrap(), "");
    let [first, _, last] = [0, 1, 2].map(|node| nodes.metrics_address(node));
    wait_for_status(&first, OR_DOWN, 503, "belongs to no cluster").await;
    nodes.run(&["bootstrap"]).await;
    nodes.create(&["orders"]).await;
    wait_for_status(&last, "/ready", 200, "has caught up").await;

    nodes.kill(2).await;
    std::fs::remove_dir_all(nodes.data_dir(2)).unwrap();
    nodes.start_node(2);
    wait_for_status(&last, OR_DOWN, 503, "member replace").await;
    nodes
        .run(&["member", "replace", "journal-3", nodes.address(2)])
        .await;
    wait_for_status(&last, "/ready", 200, "has caught up").await;

    nodes.kill(1).await;
    nodes.kill(2).await;
    wait_for_status(&first, "/ready", 503, "has no leader").await;
    wait_for_status(&first, OR_DOWN, 200, "other nodes are down").await;
    nodes.start_node(2);
    wait_for_status(&last, "/ready", 200, "has caught up").await;
}

#[tokio::test]
async fn a_node_that_stops_hands_its_leadership_over() {
    let cluster = DevCluster::start(Options::default()).await;
    let leader = cluster.leader().await;
    cluster.dev("stop", &leader).await;
    assert!(cluster.log(&leader).contains("handing the leadership over"));
}

#[tokio::test]
async fn a_standby_has_caught_up_only_while_it_could_take_over() {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0)).await;
    run_commands(&mut cluster.connect("proxy-1").await, "SET k v").await;
    let writer = cluster.describe(SOON).await.writer;
    let is_first = writer.holder_address == Some(cluster.component("proxy-1").address);
    let numbers = if is_first { [1, 2] } else { [2, 1] };
    let [master, standby] = numbers.map(|n| cluster.component(&format!("proxy-{n}")).metrics.unwrap());
    wait_for_status(&master, "/caught-up?after=1h", 200, "serves epoch").await;
    wait_for_status(&standby, "/caught-up", 200, "has caught up").await;
    wait_for_status(&standby, "/caught-up?after=1h", 503, "started less than").await;
    wait_for_status(&standby, "/caught-up?after=soon", 400, "not a duration").await;

    let replay = format!("replay-{}", numbers[1]);
    cluster.dev("stop", &replay).await;
    for route in ["/caught-up", "/ready?caught-up&after=0s"] {
        wait_for_status(&standby, route, 503, "can't take over").await;
    }
    wait_for_status(&standby, "/ready", 200, "passes clients on").await;
    cluster.dev("start", &replay).await;
    wait_for_status(&standby, "/caught-up", 200, "has caught up").await;
}

//! `redoubt health` and `redoubt status` name a fault, and stop naming it when it ends.

use crate::support::LONG_LEASE;
use redoubt_tests::{Cell, DevCluster, NodeSet, Options, assert_contains, ensure, eventually, redoubt};
use rustix::process::Signal;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// Waits until `redoubt health` has this exit code and prints all `parts`.
async fn wait_for_health(endpoints: &str, flags: &[&str], code: i32, parts: &[&str]) {
    eventually("a verdict", SOON, || async {
        let (exit, out, err) = redoubt(&[&["health", "--endpoints", endpoints], flags].concat()).await;
        ensure(
            exit == code && parts.iter().all(|part| out.contains(part)),
            format!("{exit}: {out}{err}"),
        )
    })
    .await;
}

#[tokio::test]
async fn a_dead_standby_and_a_dead_node_are_named_until_they_return() {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0)).await;
    let endpoints = cluster.endpoints().join(",");
    wait_for_health(&endpoints, &[], 0, &["well", "proxy-1", "proxy-2"]).await;
    let standby = match &*cluster.describe(SOON).await.writer.holder_name {
        "proxy-1" => "proxy-2",
        _ => "proxy-1",
    };
    let follower = cluster.other_nodes(&cluster.leader().await).remove(0);
    cluster.dev("stop", standby).await;
    cluster.dev("stop", &follower).await;
    let problems = [
        &*format!("Cell {standby} has not reported"),
        &format!("Node {follower} at"),
    ];
    wait_for_health(&endpoints, &[], 1, &problems).await;
    let (code, status, _) = cluster.admin(&["status"]).await;
    let first_words = Vec::from_iter(status.split_whitespace().take(2));
    assert_eq!((code, &first_words[..]), (0, &["verdict", "degraded"][..]));
    assert_contains(&status, &problems);
    cluster.dev("start", standby).await;
    cluster.dev("start", &follower).await;
    wait_for_health(&endpoints, &[], 0, &["well"]).await;
}

#[tokio::test]
async fn a_failover_accepts_both_names_of_a_cell_of_dev_up() {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0).flags("proxy", LONG_LEASE)).await;
    let endpoints = cluster.endpoints().join(",");
    for (to, serving) in [("cell-2", "proxy-2"), ("proxy-1", "proxy-1")] {
        wait_for_health(&endpoints, &[], 0, &["well", "proxy-1", "proxy-2"]).await;
        let (code, out, err) = cluster.admin(&["failover", "--to", to]).await;
        assert_eq!((code, out.trim()), (0, &*format!("{serving} serves")), "{err}");
    }
}

/// The lease and the last report of a proxy outlive it.
#[tokio::test]
async fn a_failover_to_a_writer_that_has_just_stopped_fails() {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0)).await;
    wait_for_health(
        &cluster.endpoints().join(","),
        &[],
        0,
        &["well", "proxy-1", "proxy-2"],
    )
    .await;
    let writer = cluster.describe(SOON).await.writer.holder_name;
    cluster.signal(&writer, Signal::STOP);
    let (code, out, err) = cluster.admin(&["failover", "--to", &writer]).await;
    cluster.signal(&writer, Signal::CONT);
    assert!(
        code != 0 && out.is_empty() && err.contains(&writer),
        "{code}: {out}{err}"
    );
}

/// Returns a cluster of two well cells, and the numbers of its serving cell and its standby.
async fn two_cells() -> (DevCluster, u8, u8) {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0)).await;
    wait_for_health(
        &cluster.endpoints().join(","),
        &[],
        0,
        &["well", "proxy-1", "proxy-2"],
    )
    .await;
    match &*cluster.describe(SOON).await.writer.holder_name {
        "proxy-1" => (cluster, 1, 2),
        _ => (cluster, 2, 1),
    }
}

#[tokio::test]
async fn a_failover_to_a_standby_that_has_just_stopped_leaves_the_writer_alone() {
    let (cluster, _, standby) = two_cells().await;
    let (before, standby) = (cluster.describe(SOON).await.writer, format!("proxy-{standby}"));
    cluster.dev("stop", &standby).await;
    let (code, out, err) = cluster.admin(&["failover"]).await;
    assert!(code != 0 && err.contains(&standby), "{code}: {out}{err}");
    assert_eq!(cluster.describe(SOON).await.writer.epoch, before.epoch, "{err}");
}

/// The proxy keeps reporting its last inspection of that server.
#[tokio::test]
async fn a_failover_to_a_writer_whose_server_has_just_frozen_fails() {
    let (cluster, serving, _) = two_cells().await;
    let (writer, server) = (format!("proxy-{serving}"), format!("master-{serving}"));
    cluster.signal(&server, Signal::STOP);
    let (code, out, err) = cluster.admin(&["failover", "--to", &writer]).await;
    cluster.signal(&server, Signal::CONT);
    assert!(
        code != 0 && out.is_empty() && err.contains(&writer),
        "{code}: {out}{err}"
    );
}

#[tokio::test]
async fn the_status_shows_the_version_and_commit_of_each_node_and_cell() {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0)).await;
    wait_for_health(&cluster.endpoints().join(","), &[], 0, &["well"]).await;
    let (_, printed, _) = cluster.admin(&["--version"]).await;
    let version = printed.split_whitespace().nth(1).unwrap();
    assert!(
        version.starts_with(concat!(env!("CARGO_PKG_VERSION"), "+")),
        "{version}"
    );
    let (_, status, _) = cluster.admin(&["status", "--output", "json"]).await;
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let versions = |key: &str| {
        Vec::from_iter(
            status[key]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| it["version"].clone()),
        )
    };
    assert_eq!(versions("nodes"), [version; 3]);
    assert_eq!(versions("cells"), [version; 2]);
}

#[tokio::test]
async fn each_named_journal_has_its_own_verdict() {
    let mut nodes = NodeSet::start("--editlog-bytes=4MiB --reserve-bytes=4MiB").await;
    nodes.create(&["orders", "carts"]).await;
    let (endpoints, _cell) = (nodes.endpoints(), Cell::start(&nodes, "orders").await);
    let problems = ["carts: No cell has ever served", "orders: No standby"];
    wait_for_health(&endpoints, &[], 2, &problems).await;
    wait_for_health(&endpoints, &["--journal=orders"], 1, &problems[1..]).await;
    wait_for_health(&endpoints, &["--journal=orders", "--standbys=0"], 0, &["well"]).await;
    nodes.kill(0).await;
    nodes.kill(1).await;
    wait_for_health(
        &endpoints,
        &[],
        2,
        &["default, orders, carts: No leader has a quorum"],
    )
    .await;
}

//! The lost majority returns with its cells after a recovery. Cells, commands and the verdict choose the recovered cluster (H26).
//!
//! The test may take more than 10 s: it waits for several takeovers.

use super::cells::{SOON, direct, kill_programs, prepare, write};
use redoubt_tests::{
    CellPlan, CellProcesses, NodeSet, assert_contains, ensure, eventually, redoubt, succeeded, try_query,
};
use serde_json::Value;

async fn start_cell(nodes: &NodeSet, name: &str, journal: &str) -> CellProcesses {
    let mut cell = prepare(CellPlan::new(name, &nodes.endpoints()).journal(journal));
    cell.start().await;
    cell
}

/// Waits until the cell's own server has exactly the keys `expected`.
async fn wait_for_keys(cell: &CellProcesses, expected: &[&str]) {
    eventually("the keys", SOON, || async {
        let mut conn = direct(cell).await;
        let mut keys: Vec<String> = try_query(&mut conn, ("KEYS", "key-*")).await.unwrap_or_default();
        keys.sort();
        ensure(keys == expected, format!("{keys:?}"))
    })
    .await;
}

/// Waits until the kinds of the problems lack `absent` and include `present`. Returns the journal's view.
async fn wait_for_verdict(endpoints: &str, present: &[&str], absent: &[&str]) -> Value {
    eventually("the verdict", SOON, || async {
        let (_, out, _) = redoubt(&["health", "--endpoints", endpoints, "--output", "json"]).await;
        let view = serde_json::from_str::<Value>(&out).unwrap()["journals"][0].take();
        let problems = view["verdict"]["problems"].as_array().unwrap();
        let has = |kind: &&str| problems.iter().any(|problem| problem["kind"] == **kind);
        ensure(present.iter().all(has) && !absent.iter().any(has), out).map(|()| view.clone())
    })
    .await
}

#[tokio::test]
async fn h26_cells_and_commands_leave_the_old_cluster_for_the_recovered_one() {
    let mut nodes = NodeSet::start("").await;
    let endpoints = nodes.endpoints();
    let mut b = start_cell(&nodes, "b", "default").await;
    write(&b, "SET key-1 1").await;
    let mut a = start_cell(&nodes, "a", "default").await;
    wait_for_keys(&a, &["key-1"]).await;
    let survivor = nodes.client_at(0, "default");
    let old = eventually("the survivor has the tail", SOON, || survivor.describe(SOON))
        .await
        .cluster;
    kill_programs(&mut a).await;
    kill_programs(&mut b).await;
    nodes.kill_all().await;
    let dir = nodes.data_dir(0);
    succeeded(redoubt(&["recover", dir.to_str().unwrap(), "--force-new-cluster"]).await);
    nodes.start_node(0);
    let recovered = nodes
        .client_at(0, "default")
        .describe(SOON)
        .await
        .unwrap()
        .cluster;
    a.start_processes();
    write(&a, "SET key-2 1").await;

    // The old majority returns with the former master. Its cell passes writes on to the recovered cluster.
    nodes.start_node(1);
    nodes.start_node(2);
    let returned = nodes.client_at(1, "default");
    let before = returned.describe(SOON).await.unwrap();
    assert_eq!(before.cluster, old);
    b.start_processes();
    write(&b, "SET key-3 1").await;
    wait_for_keys(&b, &["key-1", "key-2", "key-3"]).await;
    assert!(!a.proxy.has_ended() && !a.replay.has_ended());
    kill_programs(&mut a).await;
    a.start_processes();
    write(&a, "SET key-4 1").await;
    let all = ["key-1", "key-2", "key-3", "key-4"];
    wait_for_keys(&a, &all).await;
    let after = returned.describe(SOON).await.unwrap();
    assert_eq!(
        (after.position, after.writer.epoch),
        (before.position, before.writer.epoch)
    );

    let view = wait_for_verdict(&endpoints, &["old_cluster"], &["no_writer", "no_quorum"]).await;
    assert_eq!(view["cluster"], recovered.to_string());
    let old_nodes = format!("still runs at {}, {}", nodes.address(1), nodes.address(2));
    let (code, out, err) = redoubt(&["status", "--endpoints", &endpoints]).await;
    assert!(
        code == 1 && out.contains(&recovered.to_string()) && !err.contains("leave out"),
        "{out}{err}"
    );
    assert_contains(&err, &[&old_nodes]);
    let (_, out, err) = redoubt(&["tail", "--endpoints", &endpoints]).await;
    assert_contains(&(out + &err), &["key-4", &old_nodes]);
    // The command looks for a journal of this name, and then for a dataset.
    let (_, _, err) = redoubt(&["tail", "--endpoints", &endpoints, "--journal", "orders"]).await;
    assert_eq!(err.matches(&old_nodes).count(), 1, "{err}");

    // A cell that can't reach the recovered node joins the old cluster. It stops once it sees that node, and its write is saved.
    nodes.kill(0).await;
    let mut c = start_cell(&nodes, "c", "default").await;
    write(&c, "SET key-astray 1").await;
    nodes.start_node(0);
    for program in [&mut c.proxy, &mut c.replay] {
        assert_eq!(program.wait_for_exit(SOON).await.code(), Some(1));
    }
    c.start_processes();
    wait_for_keys(&c, &all).await;
    assert_contains(&c.proxy.log(), &[&old_nodes, "redoubt restore --saved"]);

    // Follow the remedy, one node at a time.
    for node in [1, 2] {
        nodes.kill(node).await;
        std::fs::rename(nodes.data_dir(node), nodes.dir().join(format!("old-{node}"))).unwrap();
        nodes.start_node(node);
        let (client, address) = (nodes.client_at(node, "default"), nodes.address(node));
        eventually("the empty node", SOON, || client.identify(address)).await;
        succeeded(redoubt(&["member", "add", address, "--endpoints", &endpoints]).await);
    }
    let view = wait_for_verdict(
        &endpoints,
        &[],
        &["old_cluster", "few_members", "no_writer", "no_quorum"],
    )
    .await;
    assert_eq!(view["cluster"], recovered.to_string());
    write(&c, "SET key-4 1").await;
}

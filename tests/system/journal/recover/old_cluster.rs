//! The old cluster runs beside the recovered one. Cells, commands and the verdict choose the recovered cluster. But if the old cluster has a
//! quorum and later writes, a cell waits for an administrator's choice (H26).
//!
//! A test may take more than 10 s: it waits for several takeovers.

use super::cells::{
    SOON, empty_node, kill_programs, restart_after_exit, restore_saved, start_cell, wait_for_keys,
    wait_for_verdict, wait_until_undecided, write,
};
use redoubt_env::planted::assert_catches;
use redoubt_tests::{
    NodeSet, assert_contains, eventually, redoubt, succeeded, wait_for_log, wait_until_confirmed,
};
use redoubt_types::JournalName;

#[test]
fn catches_h26_recovered_cluster_always_wins() {
    assert_catches(
        "h26_a_recovery_by_mistake_takes_no_write_from_a_healthy_quorum",
        "h26_recovered_cluster_always_wins",
    );
}

#[test]
fn catches_h26_created_again_is_unrelated() {
    assert_catches(
        "h26_a_named_journal_that_was_created_again_has_one_master",
        "h26_created_again_is_unrelated",
    );
}

#[tokio::test]
async fn h26_cells_and_commands_leave_the_old_cluster_for_the_recovered_one() {
    let mut nodes = NodeSet::start("").await;
    let endpoints = nodes.endpoints();
    let mut b = start_cell(&nodes, "b", "default").await;
    write(&b, "SET key-1 1").await;
    let mut a = start_cell(&nodes, "a", "default").await;
    wait_for_keys(&a, &["key-1"]).await;
    kill_programs(&mut a).await;
    kill_programs(&mut b).await;
    let survivor = nodes.client_at(0, "default");
    wait_until_confirmed(&survivor, nodes.address(0), SOON).await;
    let old = survivor.cluster().unwrap();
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

    let view = wait_for_verdict(
        &endpoints,
        "default",
        &["old_cluster"],
        &["no_writer", "no_quorum"],
    )
    .await;
    assert_eq!(view["cluster"], recovered.to_string());
    let old_nodes = format!("still runs at {}, {}", nodes.address(1), nodes.address(2));
    let (code, out, err) = redoubt(&["status", "--endpoints", &endpoints]).await;
    assert!(
        code == 1 && out.contains(&recovered.to_string()) && !err.contains("leave out"),
        "{out}{err}"
    );
    assert_contains(&err, &[&old_nodes]);
    assert!(!out.contains("unreachable"), "{out}");
    let (_, out, err) = redoubt(&["tail", "--endpoints", &endpoints]).await;
    assert_contains(&(out + &err), &["key-4", &old_nodes]);
    // The command looks for a journal of this name, and then for a dataset.
    let (_, _, err) = redoubt(&["tail", "--endpoints", &endpoints, "--journal", "orders"]).await;
    assert_eq!(err.matches(&old_nodes).count(), 1, "{err}");

    // A cell that can't reach the recovered node joins the old cluster. It stops once it sees that node, and keeps its write.
    nodes.kill(0).await;
    let mut c = start_cell(&nodes, "c", "default").await;
    write(&c, "SET key-astray 1").await;
    nodes.start_node(0);
    restart_after_exit(&mut c).await;
    wait_until_undecided(&c).await;
    assert_contains(&c.proxy.log(), &[&old_nodes]);
    wait_for_keys(&c, &["key-1", "key-astray"]).await;
    // The recovered cluster's cells continue.
    write(&a, "SET key-4 1").await;

    // Follow the remedy that keeps the recovered cluster, one node at a time.
    for node in [1, 2] {
        empty_node(&mut nodes, node).await;
        succeeded(redoubt(&["member", "add", nodes.address(node), "--endpoints", &endpoints]).await);
    }
    wait_for_keys(&c, &all).await;
    assert_contains(&c.proxy.log(), &["redoubt restore --saved"]);
    let view = wait_for_verdict(
        &endpoints,
        "default",
        &[],
        &["old_cluster", "few_members", "no_writer", "no_quorum"],
    )
    .await;
    assert_eq!(view["cluster"], recovered.to_string());
    write(&c, "SET key-4 1").await;
}

#[tokio::test]
async fn h26_a_recovery_by_mistake_takes_no_write_from_a_healthy_quorum() {
    let mut nodes = NodeSet::start("").await;
    let endpoints = nodes.endpoints();
    let mut cell = start_cell(&nodes, "a", "default").await;
    write(&cell, "SET key-1 1").await;
    wait_until_confirmed(&nodes.client_at(2, "default"), nodes.address(2), SOON).await;
    nodes.kill(2).await;
    write(&cell, "SET key-2 1").await;
    let old = nodes.client("default").describe(SOON).await.unwrap().cluster;

    // The command gets no answer from the other nodes.
    nodes.kill(0).await;
    nodes.kill(1).await;
    let dir = nodes.data_dir(2);
    succeeded(redoubt(&["recover", dir.to_str().unwrap(), "--force-new-cluster"]).await);
    nodes.start_node(0);
    nodes.start_node(1);
    write(&cell, "SET key-3 1").await;

    nodes.start_node(2);
    restart_after_exit(&mut cell).await;
    wait_until_undecided(&cell).await;
    let view = wait_for_verdict(
        &endpoints,
        "default",
        &["old_cluster", "no_writer"],
        &["no_quorum"],
    )
    .await;
    let first = &view["verdict"]["problems"][0];
    assert!(
        first["kind"] == "old_cluster" && first["level"] == "down",
        "{first}"
    );
    let keep_old = format!(
        "keep the old cluster: stop redoubt-journal at {},",
        nodes.address(2)
    );
    assert_contains(first["remedy"].as_str().unwrap(), &[&keep_old]);

    // The loss of the old quorum is no choice.
    nodes.kill(1).await;
    let missing = format!("missing at {}", nodes.address(1));
    wait_for_log(&missing, SOON, || cell.proxy.log()).await;
    nodes.start_node(1);

    empty_node(&mut nodes, 2).await;
    let (name, address) = (NodeSet::name(2), nodes.address(2));
    succeeded(redoubt(&["member", "replace", &name, address, "--endpoints", &endpoints]).await);
    write(&cell, "SET key-4 1").await;
    wait_for_keys(&cell, &["key-1", "key-2", "key-3", "key-4"]).await;
    let view = wait_for_verdict(
        &endpoints,
        "default",
        &[],
        &["old_cluster", "no_writer", "no_quorum"],
    )
    .await;
    assert_eq!(view["cluster"], old.to_string());
}

#[tokio::test]
async fn h26_a_named_journal_that_was_created_again_has_one_master() {
    let mut nodes = NodeSet::start("").await;
    let endpoints = nodes.endpoints();
    nodes.create(&["orders"]).await;
    eventually("a copy on each node", SOON, || nodes.all_copies_vote()).await;
    let mut b = start_cell(&nodes, "b", "orders").await;
    write(&b, "SET key-old 1").await;
    let mut standby = start_cell(&nodes, "standby", "orders").await;
    wait_for_keys(&standby, &["key-old"]).await;
    kill_programs(&mut standby).await;
    kill_programs(&mut b).await;
    let copy = nodes.copy_dir(2, "orders").await;
    nodes.kill_all().await;
    std::fs::remove_dir_all(copy).unwrap();
    let dir = nodes.data_dir(2);
    succeeded(
        redoubt(&[
            "recover",
            dir.to_str().unwrap(),
            "--force-new-cluster",
            "--accept-loss",
        ])
        .await,
    );
    nodes.start_node(2);
    let (catalog, name) = (
        nodes.client_at(2, "default"),
        JournalName::parse("orders").unwrap(),
    );
    let listed = eventually("the journals", SOON, || catalog.journals(SOON)).await;
    catalog
        .delete_journal(&name, listed.get(&name).unwrap().number, SOON)
        .await
        .unwrap();
    nodes.create(&["orders"]).await;
    let mut a = start_cell(&nodes, "a", "orders").await;
    write(&a, "SET key-new 1").await;
    let created = nodes.client_at(2, "orders").describe(SOON).await.unwrap().cluster;

    // A standby's server may have the only copy of the lost journal, so it is saved before its full sync.
    standby.start_processes();
    wait_for_keys(&standby, &["key-new"]).await;
    assert_contains(&standby.replay.log(), &["restore --saved"]);
    kill_programs(&mut standby).await;

    nodes.start_node(0);
    nodes.start_node(1);
    let returned = nodes.client_at(0, "orders");
    for node in [0, 1] {
        wait_until_confirmed(&nodes.client_at(node, "orders"), nodes.address(node), SOON).await;
    }
    let before = returned.describe(SOON).await.unwrap();
    b.start_processes();
    wait_until_undecided(&b).await;
    let view = wait_for_verdict(
        &endpoints,
        "orders",
        &["old_cluster"],
        &["no_writer", "no_quorum"],
    )
    .await;
    assert_eq!(view["cluster"], created.to_string());
    assert_eq!(view["verdict"]["level"], "down");
    assert_eq!(
        returned.describe(SOON).await.unwrap().writer.epoch,
        before.writer.epoch
    );
    wait_for_keys(&b, &["key-old"]).await;

    // A cell that has seen only the old cluster joins it, and stops once it sees the journal that was created again.
    kill_programs(&mut b).await;
    nodes.kill(2).await;
    for program in ["proxy", "replay"] {
        std::fs::remove_file(b.dir().join(program).join("awaited-nodes-orders")).unwrap();
    }
    b.start_processes();
    write(&b, "SET key-astray 1").await;
    nodes.start_node(2);
    restart_after_exit(&mut b).await;
    write(&a, "SET key-new 2").await;
    assert!(!a.proxy.has_ended() && !a.replay.has_ended());

    // An old node's directory has the writes of the journal that was lost.
    nodes.kill(0).await;
    nodes.kill(1).await;
    let old_dir = nodes.data_dir(0);
    let (code, _, err) = restore_saved(&nodes, &a, &old_dir, "--journal orders").await;
    assert!(code == 1 && err.contains("--to-offset 0"), "{err}");
    succeeded(restore_saved(&nodes, &a, &old_dir, "--journal orders --to-offset 0").await);
    wait_for_keys(&a, &["key-astray", "key-new", "key-old"]).await;
}

//! After a mistaken recovery, both clusters have a quorum. Each side's verdict says so, and the remedy saves the loser's writes (H26).
//!
//! A test may take more than 10 s: it waits for several elections and takeovers.

use super::cells::{
    SOON, empty_node, kill_programs, prepare, restore_saved, start_cell, wait_for_keys, wait_for_verdict,
    write,
};
use redoubt_env::planted::assert_catches;
use redoubt_tests::{
    CellPlan, NodeSet, assert_contains, redoubt, succeeded, wait_for_log, wait_until_confirmed,
};

/// Recovers node 2, which has the present tails of `journals`. Only the other two nodes run afterwards.
async fn recover_by_mistake(nodes: &mut NodeSet, journals: &[&str]) {
    for journal in journals {
        wait_until_confirmed(&nodes.client_at(2, journal), nodes.address(2), SOON).await;
    }
    nodes.kill_all().await;
    let dir = nodes.data_dir(2);
    succeeded(redoubt(&["recover", dir.to_str().unwrap(), "--force-new-cluster"]).await);
    nodes.start_node(0);
    nodes.start_node(1);
}

#[tokio::test]
async fn h26_each_side_is_down_and_the_old_cluster_gets_the_recovered_ones_writes() {
    let mut nodes = NodeSet::start("").await;
    nodes.inherit_planted_bugs();
    // No cell knows both clusters.
    let old_side = format!("{},{}", nodes.address(0), nodes.address(1));
    let new_side = nodes.address(2).to_owned();
    let mut old = prepare(CellPlan::new("old", &old_side));
    old.start().await;
    write(&old, "MSET key-deleted 1 key-kept 1").await;
    recover_by_mistake(&mut nodes, &["default"]).await;
    nodes.start_node(2);
    let mut new = prepare(CellPlan::new("new", &new_side));
    new.start().await;
    write(&new, "SET key-new 1").await;
    write(&old, "DEL key-deleted").await;

    for (side, hidden) in [(&old_side, "member_missing"), (&new_side, "few_members")] {
        let view = wait_for_verdict(side, "default", &["old_cluster", hidden], &[]).await;
        let problems = view["verdict"]["problems"].as_array().unwrap();
        assert!(
            problems[0]["kind"] == "old_cluster" && problems[0]["level"] == "down",
            "{view}"
        );
        assert_contains(
            problems[0]["remedy"].as_str().unwrap(),
            &["restore --saved DIRECTORY"],
        );
        let other = problems.iter().find(|it| it["kind"] == hidden).unwrap();
        assert_contains(other["remedy"].as_str().unwrap(), &["First choose one cluster"]);
    }

    write(&old, "DEL key-deleted").await;
    let (code, _, err) = restore_saved(&nodes, &old, &nodes.data_dir(2), "").await;
    assert!(code == 1 && err.contains("Stop its node first"), "{err}");
    empty_node(&mut nodes, 2).await;
    succeeded(
        redoubt(&[
            "member",
            "replace",
            &NodeSet::name(2),
            &new_side,
            "--endpoints",
            &old_side,
        ])
        .await,
    );
    kill_programs(&mut new).await;
    for program in [&mut new.proxy, &mut new.replay] {
        program.set_flag("--endpoints", nodes.endpoints());
        program.start();
    }
    wait_for_keys(&new, &["key-kept"]).await;
    wait_for_verdict(
        &nodes.endpoints(),
        "default",
        &[],
        &["old_cluster", "no_quorum", "no_writer"],
    )
    .await;

    write(&old, "DEL key-deleted").await;
    let log = new.proxy.log();
    let file = log
        .rsplit("restore --saved ")
        .next()
        .unwrap()
        .split(' ')
        .next()
        .unwrap();
    let (code, _, err) = restore_saved(&nodes, &old, file.as_ref(), "--to-offset 0").await;
    assert!(code == 1 && err.contains("not at 0"), "{err}");
    let planned = succeeded(restore_saved(&nodes, &old, file.as_ref(), "--dry-run").await);
    assert!(
        planned.contains("would create \"key-new\"") && !planned.contains("key-deleted"),
        "{planned}"
    );
    // Under another name, the file can't prove a wrong fork wrong. The deleted key is then a conflict.
    let renamed = nodes.dir().join("renamed.rdb");
    std::fs::copy(file, &renamed).unwrap();
    let (_, out, err) = restore_saved(&nodes, &old, &renamed, "--to-offset 0 --dry-run").await;
    assert_contains(&(out + &err), &["conflict: would keep \"key-deleted\""]);

    succeeded(restore_saved(&nodes, &old, &nodes.dir().join("old-2"), "").await);
    wait_for_keys(&old, &["key-kept", "key-new"]).await;
    let names = std::fs::read_dir(nodes.dir())
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    let copies = names.filter(|name| name.to_string_lossy().starts_with("redoubt-saved-"));
    assert_eq!(copies.count(), 0);
}

#[tokio::test]
async fn h26_an_idle_journals_cell_waits_for_the_choice_even_after_a_restart() {
    let mut nodes = NodeSet::start("").await;
    nodes.create(&["idle"]).await;
    let cluster = nodes.client("default").describe(SOON).await.unwrap().cluster;
    let mut busy = prepare(CellPlan::new("busy", &nodes.endpoints()));
    for program in [&mut busy.proxy, &mut busy.replay] {
        program.set_flag("--cluster", cluster);
    }
    recover_by_mistake(&mut nodes, &["default", "idle"]).await;
    busy.start().await;
    write(&busy, "SET key-1 1").await;
    nodes.start_node(2);
    // A cell that names its cluster goes on, and reports the other one.
    for program in [&busy.proxy, &busy.replay] {
        wait_for_log("two clusters may take writes", SOON, || program.log()).await;
    }
    for node in 0..3 {
        wait_until_confirmed(&nodes.client_at(node, "idle"), nodes.address(node), SOON).await;
    }

    let mut idle = start_cell(&nodes, "idle", "idle").await;
    for program in [&idle.proxy, &idle.replay] {
        wait_for_log("later writes in journal default", SOON, || program.log()).await;
    }
    kill_programs(&mut idle).await;
    nodes.kill(0).await;
    nodes.kill(1).await;
    idle.start_processes();
    let missing = format!("missing at {}", nodes.address(0).min(nodes.address(1)));
    for program in [&idle.proxy, &idle.replay] {
        wait_for_log(&missing, SOON, || program.log()).await;
    }

    // The old nodes are gone for good, so follow the log's remedy.
    kill_programs(&mut idle).await;
    for program in [&idle.proxy, &idle.replay] {
        let log = program.log();
        let file = log
            .rsplit("for good, delete ")
            .next()
            .unwrap()
            .split(' ')
            .next()
            .unwrap();
        std::fs::remove_file(file).unwrap();
    }
    idle.start_processes();
    write(&idle, "SET key-1 1").await;
}

#[test]
fn catches_h26_nodes_ignore_a_second_cluster() {
    assert_catches(
        "h26_each_side_is_down_and_the_old_cluster_gets_the_recovered_ones_writes",
        "h26_nodes_ignore_a_second_cluster",
    );
}

#[test]
fn catches_h26_each_journal_chooses() {
    assert_catches(
        "h26_an_idle_journals_cell_waits_for_the_choice_even_after_a_restart",
        "h26_each_journal_chooses",
    );
}

#[test]
fn catches_h26_wait_is_forgotten() {
    assert_catches(
        "h26_an_idle_journals_cell_waits_for_the_choice_even_after_a_restart",
        "h26_wait_is_forgotten",
    );
}

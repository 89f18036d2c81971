//! Problems of the nodes. Their remedies are the same for a shard.

mod certificates;
mod commands;
mod connections;
mod disks;

use crate::deployment::{Deployment, Mode, SOON, problems};
use redoubt_tests::sharded::CellOptions;
use redoubt_tests::{NodeSet, ensure, eventually};
use std::fs;

async fn start() -> Deployment {
    Deployment::start(Mode::Plain, CellOptions::default()).await
}

#[tokio::test]
#[ignore = "waits for several elections"]
async fn stopped_nodes_are_started() {
    let mut deployment = start().await;
    let start_at = |deployment: &Deployment, node| {
        format!("Start redoubt-journal at {}", deployment.nodes.address(node))
    };
    deployment.nodes.kill(2).await;
    let missing = deployment.wait_for("member_missing", "journal-3").await;
    missing.advises(&start_at(&deployment, 2));
    for (node, words) in [(1, "no answer from"), (0, "No journal node answers")] {
        deployment.nodes.kill(node).await;
        let problem = deployment.wait_for("no_quorum", words).await;
        problem.advises(&start_at(&deployment, node));
    }
    (0..3).for_each(|node| deployment.nodes.start_node(node));
    deployment.wait_until_well().await;
}

async fn wipe(nodes: &mut NodeSet, node: usize) {
    nodes.kill(node).await;
    fs::remove_dir_all(nodes.data_dir(node)).unwrap();
    nodes.start_node(node);
}

#[tokio::test]
#[ignore = "changes the members three times"]
async fn a_wiped_node_is_replaced_and_a_third_node_is_added() {
    let mut deployment = start().await;
    wipe(&mut deployment.nodes, 2).await;
    let wiped = deployment.wait_for("member_missing", "has lost its data").await;
    deployment.run(wiped.quoted("redoubt member replace")).await;
    deployment.wait_until_well().await;

    deployment.run("redoubt member remove journal-3").await;
    let few = deployment.wait_for("few_members", "").await;
    few.advises("EMPTY-DIRECTORY");
    wipe(&mut deployment.nodes, 2).await;
    let address = deployment.nodes.address(2);
    eventually("the new node", SOON, || async {
        deployment.nodes.client("default").identify(address).await
    })
    .await;
    deployment
        .run(&few.quoted("redoubt member add").replace("HOST:PORT", address))
        .await;
    deployment.wait_until_well().await;
}

/// Root may write everywhere, so the test replaces a directory by a file.
#[tokio::test]
#[ignore = "waits for a member to be missed, and for a loop to be reported"]
async fn a_directory_that_a_node_cannot_use_is_named() {
    let mut deployment = start().await;
    let copy = deployment.nodes.copy_dir(2, &deployment.journal).await;
    let away = deployment.nodes.dir().join("away");
    for (dir, kind, words) in [
        (
            copy.as_path(),
            "member_missing",
            "its copy of the journal is closed",
        ),
        (
            copy.parent().unwrap(),
            "task_fails",
            "no named journal can be opened",
        ),
    ] {
        deployment.nodes.stop(2).await;
        fs::rename(dir, &away).unwrap();
        fs::write(dir, "").unwrap();
        deployment.nodes.start_node(2);
        let problem = eventually(words, SOON, || async {
            let problems = problems(&["--endpoints", &deployment.nodes.endpoints()]).await;
            let found = problems
                .iter()
                .find(|it| it.kind == kind && it.message.contains(words) && it.remedy.starts_with("Make"));
            found.cloned().ok_or(format!("{problems:#?}"))
        })
        .await;
        fs::remove_file(dir).unwrap();
        fs::rename(&away, dir).unwrap();
        if problem.remedy.contains("restart that node") {
            deployment.nodes.stop(2).await;
            deployment.nodes.start_node(2);
        }
        wait_until_all_are_well(&["--endpoints", &deployment.nodes.endpoints()]).await;
    }
}

/// Waits until `redoubt health` with these flags finds no problem.
async fn wait_until_all_are_well(flags: &[&str]) {
    eventually("the verdict `well`", SOON, || async {
        let problems = problems(flags).await;
        ensure(problems.is_empty(), format!("{problems:#?}"))
    })
    .await;
}

//! The commands that an administrator uses while the nodes change.

use super::start;
use crate::deployment::{Deployment, SOON};
use redoubt_tests::{
    NodeSet, Program, assert_contains, connect, ensure, eventually, exec, free_address, redoubt,
    wait_for_log, words_of,
};

/// Starts a command of `redoubt` for the deployment's journal.
fn spawn(deployment: &Deployment, command: &str, endpoints: &str) -> Program {
    let line = format!(
        "{command} --journal {} --endpoints {endpoints}",
        deployment.journal
    );
    let log = deployment.nodes.dir().join("command.log");
    std::fs::write(&log, "").unwrap();
    Program::start("redoubt", &words_of(&line), &log)
}

async fn leader(deployment: &Deployment) -> usize {
    let leaders = eventually("a leader", SOON, || deployment.nodes.leaders()).await;
    leaders[&deployment.journal].0
}

#[tokio::test]
async fn a_mistyped_journal_is_an_error_of_the_command() {
    let nodes = NodeSet::start_single("").await;
    nodes.create(&["orders"]).await;
    for command in ["health", "status", &format!("ui --listen {}", free_address())] {
        let line = format!("{command} --journal ordres --endpoints {}", nodes.endpoints());
        let (code, out, err) = redoubt(&words_of(&line)).await;
        assert_eq!((code, out.as_str()), (1, ""), "{command}: {err}");
        assert_contains(&err, &["no journal \"ordres\"", "default, orders"]);
    }
}

#[tokio::test]
#[ignore = "waits for an election and a handover"]
async fn a_failover_survives_the_move_of_the_leader_and_ends_when_the_cell_serves() {
    let mut deployment = start().await;
    let journal = deployment.nodes.client(&deployment.journal);
    // The handover waits while the standby's last report lacks a write. The leader accepts that report only for 2 s.
    let (failover, standby, before) = loop {
        let (serving, standby) = (deployment.serving().await, deployment.standby().await);
        let before = journal.describe(SOON).await.unwrap().writer.epoch.unwrap();
        let mut client = connect(deployment.cells[serving].port).await;
        deployment.cells[standby].proxy.pause();
        exec(&mut client, ("INCR", "count")).await;
        let failover = spawn(&deployment, "failover", &deployment.nodes.endpoints());
        wait_for_log(" over", SOON, || failover.log()).await;
        if failover.log().contains("hands over to") {
            break (failover, standby, before);
        }
        deployment.cells[standby].proxy.resume();
        deployment.wait_until_well().await;
    };
    let leader = leader(&deployment).await;
    deployment.nodes.stop(leader).await;
    deployment.cells[standby].proxy.resume();
    assert!(failover.wait_for_exit(2 * SOON).await.success());

    let writer = journal.describe(SOON).await.unwrap().writer;
    assert_eq!(writer.holder_name, deployment.cells[standby].name);
    assert_eq!(writer.epoch, Some(before.next()));
    assert_contains(&deployment.cells[standby].proxy.log(), &["serving epoch="]);
}

#[tokio::test]
#[ignore = "removes a member, and waits for a handover"]
async fn events_are_followed_after_their_node_is_removed() {
    let deployment = start().await;
    // The command follows the first of its endpoints.
    let endpoints = deployment.nodes.endpoints();
    let events = spawn(&deployment, "events --follow --output json", &endpoints);
    wait_for_log("the first writer", SOON, || events.log()).await;
    deployment.run("redoubt member remove journal-1").await;
    let command = format!(
        "failover --journal {} --endpoints {endpoints}",
        deployment.journal
    );
    eventually("a handover", SOON, || async {
        let (code, _, err) = redoubt(&words_of(&command)).await;
        ensure(code == 0, err)
    })
    .await;
    wait_for_log("had given its lease back", SOON, || events.log()).await;
}

#[tokio::test]
#[ignore = "waits for a takeover that fails"]
async fn a_failover_fails_if_the_new_cell_cannot_promote_its_server() {
    let deployment = start().await;
    let standby = &deployment.cells[deployment.standby().await];
    let mut server = connect(standby.server_port).await;
    exec(
        &mut server,
        ("ACL", "SETUSER", "default", "-replicaof", "-slaveof"),
    )
    .await;
    let failover = spawn(&deployment, "failover", &deployment.nodes.endpoints());
    assert_eq!(failover.wait_for_exit(2 * SOON).await.code(), Some(1));
}

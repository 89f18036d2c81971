//! Hosts and networks fail by halves, and stay that way. A majority that can work must work, and the verdict must name the fault. No
//! acknowledged write may be lost.
//!
//! The tests in this file put each node on its own host. The cells, the clients and `redoubt` share the test's host. The tests of the disks
//! run on loopback, and need no root. No test uses a planted bug, so all of them work with the programs of any build.

mod cluster;
mod reverted_disk;
mod slow_syncs;

use super::net::{FIVE_NODES, NODES};
use cluster::{Cluster, SOON, within};
use redoubt_tests::{CellProcesses, ensure, in_private_network, succeeded};
use std::process::Command;
use std::time::Duration;

/// The longest outage after a link is cut.
const OUTAGE_MAX: Duration = Duration::from_secs(15);
/// The time in which a test expects no election. It exceeds two election timeouts.
const CALM: Duration = Duration::from_secs(4);

/// Three nodes still reach each other, but one of them also hears the leader.
async fn leave_the_leader_one_follower(mut cluster: Cluster) {
    let leader = cluster.leader().await.node;
    let followers = cluster.others(leader);
    cluster.nodes[followers[0]].kill().await;
    for follower in &followers[2..] {
        FIVE_NODES[leader].cut_from(FIVE_NODES[*follower]);
    }
    cluster.wait_for_writes(OUTAGE_MAX).await;
    cluster.assert_nothing_lost().await;
}

#[tokio::test]
async fn writes_resume_if_the_leader_reaches_one_of_four_followers() {
    if !in_private_network() {
        return;
    }
    leave_the_leader_one_follower(Cluster::on_hosts(&FIVE_NODES, "default").await).await;
}

#[tokio::test]
async fn writes_resume_if_the_leader_of_a_named_journal_reaches_one_of_four_followers() {
    if !in_private_network() {
        return;
    }
    let cluster = Cluster::on_hosts(&FIVE_NODES, "orders").await;
    // Placement prefers the second node for the first named journal. Any other leader might hand over by itself, and hide the fault.
    within(SOON, "a leader at the preferred node", || async {
        let leader = cluster.leader().await;
        ensure(leader.node == 1, format!("{leader:?}"))
    })
    .await;
    leave_the_leader_one_follower(cluster).await;
}

#[tokio::test]
async fn writes_resume_if_the_cells_reach_only_the_followers() {
    if !in_private_network() {
        return;
    }
    let cluster = Cluster::on_hosts(&NODES, "default").await;
    NODES[cluster.leader().await.node].cut_from_own_host();
    cluster.wait_for_writes(OUTAGE_MAX).await;
    let successor = cluster.leader().await;
    tokio::time::sleep(CALM).await;
    assert_eq!(cluster.leader().await, successor, "the leader has changed again");
    cluster.assert_nothing_lost().await;
}

/// No cell can become fit without a leader that answers it.
#[tokio::test]
async fn cells_that_start_replace_a_leader_that_takes_no_connection() {
    let mut cluster = Cluster::on_loopback(&[]).await;
    let leader = cluster.leader().await.node;
    let flags = [
        format!("--pid={}", cluster.nodes[leader].program().pid()),
        "--nofile=3:".to_owned(),
    ];
    assert!(Command::new("prlimit").args(flags).status().unwrap().success());
    for cell in &mut cluster.cells {
        cell.kill().await;
    }
    cluster.cells.iter_mut().for_each(CellProcesses::start_processes);
    cluster.wait_for_writes(Duration::from_secs(20)).await;
    cluster.assert_nothing_lost().await;
}

/// The nodes and the cells test their links only every 20 s.
#[tokio::test]
async fn links_that_only_the_next_failure_needs_are_named() {
    if !in_private_network() {
        return;
    }
    let cluster = Cluster::on_hosts(&NODES, "default").await;
    let leader = cluster.leader().await;
    let followers = cluster.others(leader.node);
    NODES[followers[0]].cut_from(NODES[followers[1]]);
    NODES[followers[0]].cut_from_own_host();
    within(Duration::from_secs(35), "a verdict on both links", || async {
        let problems = cluster.problems().await;
        let names = |sender: &str| {
            problems
                .iter()
                .any(|it| it.message.contains(&format!("{sender} does not reach node")))
        };
        let by_a_follower = followers.iter().any(|node| names(&Cluster::name(*node)));
        ensure(
            by_a_follower && names("this cell"),
            format!("the problems are {problems:#?}"),
        )
    })
    .await;
    assert_eq!(cluster.leader().await, leader, "the leader has changed");
    cluster.assert_nothing_lost().await;
}

#[tokio::test]
async fn writes_resume_if_the_leader_loses_large_packets() {
    if !in_private_network() {
        return;
    }
    let mut cluster = Cluster::on_hosts(&NODES, "default").await;
    NODES[cluster.leader().await.node].drop_large_packets();
    cluster.write_large_values(Duration::from_secs(20)).await;
    cluster.assert_nothing_lost().await;
}

#[tokio::test]
async fn a_follower_whose_link_drops_large_packets_is_named() {
    if !in_private_network() {
        return;
    }
    let mut cluster = Cluster::on_hosts(&NODES, "default").await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader.node)[0];
    NODES[follower].drop_large_packets();
    cluster.write_large_values(SOON).await;
    let name = Cluster::name(follower);
    within(
        Duration::from_secs(10),
        "a verdict on the follower's link",
        || async {
            let problems = cluster.problems().await;
            let is_named = problems
                .iter()
                .any(|it| it.message.contains(&name) && it.remedy.contains("MTU"));
            ensure(is_named, format!("the problems are {problems:#?}"))
        },
    )
    .await;
    tokio::time::sleep(CALM).await;
    assert_eq!(cluster.leader().await, leader, "the leader has changed");
    cluster.assert_nothing_lost().await;
}

#[tokio::test]
async fn a_former_leader_that_reaches_the_cells_stops_no_compaction() {
    if !in_private_network() {
        return;
    }
    let cluster = Cluster::on_hosts(&NODES, "default").await;
    let former = cluster.leader().await.node;
    for other in cluster.others(former) {
        NODES[former].cut_from(NODES[other]);
    }
    cluster.wait_for_writes(SOON).await;
    succeeded(cluster.admin("compact --timeout 20s").await);
    cluster.assert_nothing_lost().await;
}

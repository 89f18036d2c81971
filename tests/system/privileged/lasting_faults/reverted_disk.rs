//! A follower's disk returns to an earlier state, as after the restore of a snapshot. The node has lost entries that it had acknowledged,
//! so it must never vote again.

use super::CALM;
use super::cluster::{Cluster, SOON, within};
use redoubt_tests::{ensure, succeeded, tail_of};
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

/// Copies the follower's directory, lets the follower acknowledge further writes, and puts the copy back.
async fn revert(cluster: &mut Cluster, follower: usize) {
    let dir = cluster.data_dir(follower);
    let snapshot = dir.with_extension("snapshot");
    cluster.nodes[follower].stop_cleanly().await;
    let copied = Command::new("cp").arg("-a").arg(&dir).arg(&snapshot).status();
    assert!(copied.unwrap().success(), "the directory can't be copied");
    cluster.nodes[follower].start();

    cluster.wait_for_writes(SOON).await;
    let (client, address) = (&cluster.client, &cluster.addresses[follower]);
    let tail = tail_of(client, SOON).await;
    within(SOON, "a follower with the new writes", || async {
        let described = client.describe_node(address, false).await;
        let has_writes = described.as_ref().is_ok_and(|it| it.position.tail >= tail);
        ensure(has_writes, format!("{described:?}"))
    })
    .await;
    // The leader gets the follower's acknowledgement meanwhile.
    cluster.wait_for_writes(SOON).await;

    cluster.nodes[follower].stop_cleanly().await;
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&snapshot, &dir).unwrap();
    cluster.nodes[follower].start();
}

/// Waits until the verdict names the revert, and returns the remedy's `member replace`. The remedy for a node that is merely down has that
/// command too, so the message must name the cause.
async fn printed_replacement(cluster: &Cluster, node: usize) -> String {
    let start = format!("member replace {} ", Cluster::name(node));
    within(Duration::from_secs(20), "a verdict on the revert", || async {
        let problems = cluster.problems().await;
        let reverts = problems.iter().filter(|it| it.message.contains("revert"));
        let quoted = reverts.flat_map(|it| it.remedy.split('`'));
        let mut commands = quoted.filter_map(|text| text.strip_prefix("redoubt "));
        let found = commands.find(|line| line.starts_with(&start)).map(str::to_owned);
        found.ok_or_else(|| format!("the problems are {problems:#?}"))
    })
    .await
}

#[tokio::test]
async fn a_reverted_follower_grants_no_vote_until_it_is_replaced() {
    let mut cluster = Cluster::on_loopback(&[]).await;
    let leader = cluster.leader().await;
    let reverted = cluster.others(leader.node)[0];
    revert(&mut cluster, reverted).await;
    printed_replacement(&cluster, reverted).await;
    cluster.nodes[reverted].restart().await;
    let replacement = printed_replacement(&cluster, reverted).await;
    assert_eq!(cluster.leader().await, leader, "the leader has changed");

    cluster.nodes[leader.node].kill().await;
    // No leader can find the revert again after this restart, so the node must remember it.
    cluster.nodes[reverted].restart().await;
    let began = Instant::now();
    while began.elapsed() < CALM {
        for (address, status) in cluster.client.status().await {
            let leads = status.is_ok_and(|it| it.is_leader());
            assert!(!leads, "{address} was elected with the vote of the reverted node");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(
        !cluster.nodes[reverted].has_ended(),
        "the reverted node has ended"
    );

    cluster.nodes[leader.node].start();
    cluster.nodes[reverted].kill().await;
    fs::remove_dir_all(cluster.data_dir(reverted)).unwrap();
    cluster.nodes[reverted].start();
    let address = &cluster.addresses[reverted];
    within(SOON, "the empty node", || cluster.client.identify(address)).await;
    cluster.wait_for_writes(SOON).await;
    succeeded(cluster.admin(&replacement.replace("HOST:PORT", address)).await);
    cluster.wait_until_well().await;
    cluster.assert_nothing_lost().await;
}

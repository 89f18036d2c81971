//! Tests H4 with real processes: disks that fill up, and disks that become slow.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, TokenWriters, ensure, eventually, exec, find_on_node, flip_bit, succeeded, try_exec,
    wait_for_log,
};
use std::path::PathBuf;
use std::time::Duration;

const WRITERS: usize = 8;
const SOON: Duration = Duration::from_secs(20);

/// Starts a cluster with a simulated disk fault. The fault affects each process whose id the test writes into the returned file.
async fn with_bad_disks(bug: &str) -> (DevCluster, PathBuf, tempfile::TempDir) {
    with_bad_disks_and_args(bug, &[]).await
}

/// Like [`with_bad_disks`], with extra arguments for the nodes.
async fn with_bad_disks_and_args(bug: &str, node_args: &[&str]) -> (DevCluster, PathBuf, tempfile::TempDir) {
    let temp_dir = tempfile::tempdir().unwrap();
    let switch = temp_dir.path().join("switch");
    let bugs: &'static str = format!("{bug}={}", switch.display()).leak();
    // Use small sizes, so that the disks fill up soon.
    let small = "--editlog-bytes=1048576 --reserve-bytes=8388608";
    let options = Options::default().bugs(bugs).flags("journal", small);
    let options = node_args
        .iter()
        .fold(options, |all, &arg| all.arg("journal", arg));
    (DevCluster::start(options).await, switch, temp_dir)
}

/// Returns the process ids of these nodes.
fn pids_of(cluster: &DevCluster, names: &[&str]) -> String {
    let pids = names.iter().filter_map(|n| cluster.component(n).pid);
    pids.map(|pid| pid.to_string()).collect::<Vec<_>>().join(" ")
}

/// Writes a large value.
async fn write_big(proxy: &mut MultiplexedConnection, n: u32) -> redis::RedisResult<()> {
    let key = format!("big:{n}");
    try_exec(proxy, ("SET", key, vec![b'x'; 60_000])).await
}

/// Writes until the node's log contains `message`.
async fn write_until(cluster: &DevCluster, node: &str, message: &str) {
    let mut proxy = cluster.connect("proxy-1").await;
    for n in 0..400 {
        if cluster.log(node).contains(message) {
            return;
        }
        write_big(&mut proxy, n).await.expect("SET");
    }
    panic!("{node} did not say {message:?}: {}", cluster.log(node));
}

#[tokio::test]
async fn h04_a_leader_whose_disk_is_full_hands_over_and_data_goes_on() {
    let (mut cluster, switch, _keep) = with_bad_disks("full_disk").await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), WRITERS, "full");
    tokens.wait_for_progress(200, SOON).await;
    let leader = cluster.leader().await;
    let pid = cluster.component(&leader).pid;
    std::fs::write(&switch, pids_of(&cluster, &[&leader])).unwrap();
    write_until(&cluster, &leader, "handing the leadership over").await;
    // The leader logs the handover before it happens.
    eventually("another leader", SOON, || async {
        (cluster.leader().await != leader).then_some(()).ok_or(&leader)
    })
    .await;
    tokens.wait_for_progress(500, SOON).await;
    assert_eq!(tokens.broken(), 0, "a client noticed");
    assert_eq!(cluster.component(&leader).pid, pid, "it did not stay up");
    std::fs::remove_file(&switch).unwrap();
    wait_for_log("the disk has free space again", SOON, || cluster.log(&leader)).await;
    cluster.assert_nothing_lost(&tokens.stop().await).await;
    cluster.down().await;
}

#[tokio::test]
async fn h04_with_a_full_majority_writes_wait_and_the_lease_is_renewed() {
    let (mut cluster, switch, _keep) = with_bad_disks("full_disk").await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), WRITERS, "full");
    tokens.wait_for_progress(200, SOON).await;
    let names = ["journal-1", "journal-2", "journal-3"];
    let pids = pids_of(&cluster, &names);
    let epoch = cluster.describe(SOON).await.writer.epoch;
    std::fs::write(&switch, &pids).unwrap();
    let mut proxy = cluster.connect("proxy-1").await;
    // These writes get no reply once the journal is full.
    let filler = tokio::spawn(async move {
        for n in 0..400 {
            if write_big(&mut proxy, n).await.is_err() {
                return;
            }
        }
    });
    for name in names {
        wait_for_log("the disk is full", SOON, || cluster.log(name)).await;
    }
    // Wait longer than the lease lasts. No write is acknowledged, but the lease is still renewed and the log is still readable.
    tokio::time::sleep(Duration::from_secs(12)).await;
    let before = cluster.describe(SOON).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let after = cluster.describe(SOON).await;
    assert_eq!(before.position.tail, after.position.tail, "data was admitted");
    assert!(after.confirmed, "the quorum is gone");
    assert_eq!(after.writer.epoch, epoch, "the lease was lost");
    assert_eq!(pids_of(&cluster, &names), pids, "a node ended");
    // Writes resume as soon as there is space.
    std::fs::remove_file(&switch).unwrap();
    tokens.wait_for_progress(200, SOON).await;
    filler.abort();
    cluster.assert_nothing_lost(&tokens.stop().await).await;
    cluster.down().await;
}

#[tokio::test]
async fn a_leader_with_a_slow_disk_hands_over_and_no_client_notices() {
    let (mut cluster, switch, _keep) = with_bad_disks("slow_disk").await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), WRITERS, "slow");
    tokens.wait_for_progress(200, SOON).await;
    let leader = cluster.leader().await;
    std::fs::write(&switch, pids_of(&cluster, &[&leader])).unwrap();
    // Each of the leader's syncs takes 700 ms, and its disk counts as slow after 3 s.
    eventually("another leader", SOON, || async {
        let current = cluster.leader().await;
        (current != leader).then_some(()).ok_or(current)
    })
    .await;
    assert!(cluster.log(&leader).contains("disk is full or slow"));
    tokens.wait_for_progress(500, SOON).await;
    assert_eq!(tokens.broken(), 0, "a client noticed");
    let outcome = tokens.stop().await;
    println!("longest gap {:?}", outcome.outage);
    cluster.assert_nothing_lost(&outcome).await;
    cluster.down().await;
}

/// Returns how often `message` occurs in a node's log.
fn count_in_log(cluster: &DevCluster, node: &str, message: &str) -> usize {
    cluster.log(node).matches(message).count()
}

/// Calls `meanwhile` repeatedly until the node's log contains `message` more than `before` times.
async fn wait_for_new_log_message(
    cluster: &DevCluster,
    node: &str,
    (message, before): (&str, usize),
    meanwhile: impl AsyncFn() -> Result<(), String>,
) {
    eventually(message, Duration::from_secs(30), || async {
        meanwhile().await?;
        ensure(count_in_log(cluster, node, message) > before, cluster.log(node))
    })
    .await;
}

#[tokio::test]
async fn h04_h07_a_disk_rots_one_fills_up_and_a_node_is_killed_in_turn_under_load() {
    let (mut cluster, switch, _keep) = with_bad_disks_and_args("full_disk", &["--scrub-every=1"]).await;
    let mut proxy = cluster.connect("proxy-1").await;
    let word = b"[stands nowhere else]".repeat(100);
    exec(&mut proxy, ("SET", "word", &word)).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), WRITERS, "turn");
    tokens.wait_for_progress(200, SOON).await;
    for round in 0..3 {
        let corrupted_node = format!("journal-{}", 1 + round % 3);
        let message = "repaired the damaged log";
        let repaired = (message, count_in_log(&cluster, &corrupted_node, message));
        let (path, at) = find_on_node(&cluster, &corrupted_node, &word);
        flip_bit(&path, at + 50);
        wait_for_new_log_message(&cluster, &corrupted_node, repaired, async || Ok(())).await;
        tokens.wait_for_progress(100, SOON).await;

        let full_node = cluster.leader().await;
        let current = |message| (message, count_in_log(&cluster, &full_node, message));
        let handed_over = current("handing the leadership over");
        let has_space = current("the disk has free space again");
        std::fs::write(&switch, pids_of(&cluster, &[&full_node])).unwrap();
        let write = async || {
            let written = write_big(&mut proxy.clone(), round).await;
            written.map_err(|e| e.to_string())
        };
        wait_for_new_log_message(&cluster, &full_node, handed_over, write).await;
        tokens.wait_for_progress(100, SOON).await;
        std::fs::remove_file(&switch).unwrap();
        wait_for_new_log_message(&cluster, &full_node, has_space, async || Ok(())).await;

        let killed = cluster.leader().await;
        let old = cluster.kill(&killed);
        cluster.wait_for_restart(&killed, old).await;
        tokens.wait_for_progress(100, SOON).await;
    }
    let outcome = tokens.stop().await;
    cluster.assert_nothing_lost(&outcome).await;
    succeeded(cluster.admin(&["verify"]).await);
    cluster.down().await;
}

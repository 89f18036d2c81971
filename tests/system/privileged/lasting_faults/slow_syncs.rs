//! The syncs of all nodes are slow, so no change of the leader or of the writer can help. The nodes preload `slow_syncs.c`.

use super::cluster::{Cluster, SOON};
use redoubt_tests::{ensure, eventually};
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const SOURCE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/system/privileged/lasting_faults/slow_syncs.c"
);

/// The directory of the compiled library, and of the file with the delay.
struct Disks(TempDir);

impl Disks {
    /// Starts a cluster whose syncs have no delay yet.
    async fn with_cluster() -> (Disks, Cluster) {
        let disks = Disks(tempfile::tempdir().unwrap());
        let library = disks.path("slow_syncs.so");
        let compiled = Command::new("cc")
            .args(["-std=c23", "-shared", "-fPIC", "-o", &library, SOURCE])
            .status();
        assert!(
            compiled.expect("cc is on the PATH").success(),
            "{SOURCE} does not compile"
        );
        let env = [("LD_PRELOAD", library), ("SYNC_DELAY_FILE", disks.path("delay"))];
        (disks, Cluster::on_loopback(&env).await)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    fn delay_syncs(&self, delay_ms: u64) {
        std::fs::write(self.path("delay"), delay_ms.to_string()).unwrap();
    }
}

#[tokio::test]
async fn writes_go_on_with_syncs_of_600_ms_and_resume_after_kills() {
    let (disks, mut cluster) = Disks::with_cluster().await;
    let leader = cluster.leader().await;
    let epoch = cluster.client.describe(SOON).await.unwrap().writer.epoch;
    disks.delay_syncs(600);
    let before = cluster.writers.acked();
    tokio::time::sleep(Duration::from_secs(15)).await;
    let count = cluster.writers.acked() - before;
    println!("{count} writes in 15 s");
    assert!(count >= 10, "only {count} writes were acknowledged in 15 s");
    assert!(
        count <= 30,
        "{count} writes in 15 s can't each have waited for a slow sync"
    );
    assert_eq!(cluster.leader().await, leader, "there was an election");
    let writer = cluster.client.describe(SOON).await.unwrap().writer;
    assert_eq!(writer.epoch, epoch, "there was a takeover");
    let blame = format!(
        "ms for the disk of node {} (a sync took ",
        Cluster::name(leader.node)
    );
    eventually("the line about slow replies", SOON, || async {
        let logs = String::from_iter(cluster.cells.iter().map(|cell| cell.proxy.log()));
        ensure(logs.contains(&blame), logs)
    })
    .await;

    cluster.nodes[leader.node].kill().await;
    cluster.wait_for_writes(Duration::from_secs(30)).await;

    for node in &mut cluster.nodes {
        node.kill().await;
    }
    for node in &mut cluster.nodes {
        node.start();
    }
    cluster.wait_for_writes(Duration::from_secs(60)).await;
    cluster.assert_nothing_lost().await;
}

#[tokio::test]
async fn the_verdict_names_the_disks_first_with_syncs_of_3_s() {
    let (disks, cluster) = Disks::with_cluster().await;
    disks.delay_syncs(3000);
    // The nodes measure a few syncs meanwhile. The other problems then come and go, so one verdict is not enough.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(10) {
        let problems = cluster.problems().await;
        let first = problems.first();
        let names_disks = first.is_some_and(|it| it.kind == "disk" || it.message.contains("disk"));
        assert!(names_disks, "the disks are not the first problem: {problems:#?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    // The last check needs a cluster that works, which nothing promises with such disks.
    disks.delay_syncs(0);
    cluster.assert_nothing_lost().await;
}

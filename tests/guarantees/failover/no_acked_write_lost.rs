//! The proxy and all journal nodes die at once. Each acknowledged write survives exactly once, and the master needs no full sync.

use redoubt_tests::{DevCluster, Options, Outcome, TokenWriters, info_field};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);
/// How long the cluster may take to serve again. The time is enough for all of these steps: the processes restart, the nodes elect a
/// leader, the dead proxy's lease expires, and a takeover runs.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const ROUNDS: usize = 3;
/// The processes to kill, in order. The journal nodes die first, so nothing more can be committed. A proxy that acknowledges a new write
/// after that has not waited for the journal.
const JOURNAL_AND_PROXY: [&str; 4] = ["journal-1", "journal-2", "journal-3", "proxy-1"];

/// Returns the master's run_id and replid.
async fn master_identity(cluster: &DevCluster) -> (String, String) {
    let mut master = cluster.connect("master-1").await;
    let run_id = info_field(&mut master, "server", "run_id").await;
    (
        run_id,
        info_field(&mut master, "replication", "master_replid").await,
    )
}

/// Asserts that every acknowledged write exists exactly once, on the master and in a server rebuilt from the journal alone.
async fn assert_kept(cluster: &DevCluster, outcome: &Outcome) {
    println!(
        "{} acknowledged, longest gap {:?}, {} connections broken",
        outcome.acked_count(),
        outcome.outage,
        outcome.broken
    );
    cluster.assert_nothing_lost(outcome).await;
    outcome
        .assert_kept_by(&mut cluster.connect("master-1").await)
        .await;
}

#[tokio::test]
async fn proxy_and_all_nodes_killed_at_once_lose_nothing_and_cost_no_full_sync() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 16, "all");
    tokens.wait_for_progress(500, SOON).await;
    let (full_syncs, before) = (cluster.full_syncs(), master_identity(&cluster).await);
    for round in 0..ROUNDS {
        cluster.kill_all(&JOURNAL_AND_PROXY).await;
        tokens.wait_for_progress(500, RECOVERY_TIMEOUT).await;
        let acked = tokens.acked();
        println!("round {round}: served again, {acked} acknowledged so far");
        // A new promotion would change the replid, so an unchanged replid shows that the master was resumed.
        assert_eq!(
            master_identity(&cluster).await,
            before,
            "the master was not resumed"
        );
    }
    let outcome = tokens.stop().await;
    assert_eq!(
        cluster.full_syncs(),
        full_syncs,
        "the master or the replica was synced anew"
    );
    let log = cluster.log("proxy-1");
    assert_eq!(
        log.matches("next: serve clients in epoch").count(),
        1 + ROUNDS,
        "{log}"
    );
    assert!(!log.contains("a replica of the replay"), "{log}");
    assert_kept(&cluster, &outcome).await;
    cluster.down().await;
}

#[tokio::test]
async fn everything_killed_at_once_loses_nothing() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 16, "everything");
    tokens.wait_for_progress(500, SOON).await;
    let everything = [&JOURNAL_AND_PROXY[..], &["master-1", "replica-1", "replay-1"]].concat();
    for round in 0..ROUNDS {
        cluster.kill_all(&everything).await;
        tokens.wait_for_progress(500, RECOVERY_TIMEOUT).await;
        let acked = tokens.acked();
        println!("round {round}: served again, {acked} acknowledged so far");
    }
    let outcome = tokens.stop().await;
    assert_kept(&cluster, &outcome).await;
    cluster.down().await;
}

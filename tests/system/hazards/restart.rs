//! Tests H8 with real processes. A node restarts with fewer bytes than the replicas have already received. This must not cause a full sync
//! of any replica.

use redoubt_tests::{
    DevCluster, Options, TokenWriters, assert_catches, eventually, exec, info_field, wait_equal,
    wait_for_link, wait_for_log_with_all,
};
use rustix::process::Signal;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);
/// Long enough for several attempts to connect. A replica retries every second, and in this setup it waits 5 s for a silent master.
const SEVERAL_ATTEMPTS: Duration = Duration::from_secs(7);

async fn start() -> DevCluster {
    let options = Options::default().replicas(2).restart("never");
    DevCluster::start(options).await
}

/// Cuts every replica's link to its replay. Each replica then asks again for its next byte.
async fn cut_links(cluster: &DevCluster) {
    for replica in cluster.components_of_kind("replica") {
        let mut conn = cluster.connect(&replica.name).await;
        exec(&mut conn, ("CLIENT", "KILL", "TYPE", "master")).await;
    }
}

async fn offset_of(cluster: &DevCluster, replica: &str) -> u64 {
    let mut conn = cluster.connect(replica).await;
    let offset = info_field(&mut conn, "replication", "slave_repl_offset").await;
    offset.parse().expect("an offset")
}

/// Waits until every replica's link is up again.
async fn wait_for_all_links(cluster: &DevCluster) {
    for replica in cluster.components_of_kind("replica") {
        let port = cluster.port(&replica.name);
        wait_for_link(port, SOON).await;
    }
}

/// Stops the load, and builds a new server from the journal alone. Asserts that this server and all replicas have the same data as the
/// master, including every acknowledged write.
async fn assert_nothing_lost(cluster: &DevCluster, tokens: TokenWriters) {
    let outcome = tokens.stop().await;
    let mut master = cluster.connect("master-1").await;
    for replica in cluster.components_of_kind("replica") {
        wait_equal(&mut master, &mut cluster.connect(&replica.name).await).await;
    }
    let fresh = cluster.rebuild_new_server().await;
    outcome.assert_kept_by(&mut fresh.connect().await).await;
    wait_equal(&mut master, &mut fresh.connect().await).await;
}

#[tokio::test]
async fn h08_a_replica_that_is_ahead_of_a_restarted_node_waits_and_is_not_synced_anew() {
    let mut cluster = start().await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 8, "h08");
    tokens.wait_for_progress(100, SOON).await;
    cluster.dev("stop", "journal-1").await;
    tokens.wait_for_progress(500, SOON).await;
    // Wait until the replicas are ahead of node 1. Their replay may have been reading from that node, and must then switch to another node
    // first.
    let now = cluster.journal().describe(SOON).await.expect("a quorum answers");
    for replica in cluster.components_of_kind("replica") {
        eventually(&format!("{} ahead of node 1", replica.name), SOON, || async {
            let at = offset_of(&cluster, &replica.name).await;
            (at >= now.position.tail.get()).then_some(()).ok_or(at)
        })
        .await;
    }
    let full_syncs = cluster.full_syncs();

    // Node 1 returns while no peer can send it the missing entries.
    for name in ["journal-2", "journal-3"] {
        cluster.signal(name, Signal::STOP);
    }
    cluster.dev("start", "journal-1").await;
    let (journal, address) = (cluster.journal(), cluster.component("journal-1").address);
    let behind = eventually("an answer of journal-1", SOON, || async {
        let description = journal.describe_node(&address, false).await;
        description
            .map(|d| d.position.tail.get())
            .map_err(|e| e.to_string())
    })
    .await;
    for replica in cluster.components_of_kind("replica") {
        let ahead = offset_of(&cluster, &replica.name).await;
        assert!(
            ahead > behind,
            "{} is at {ahead}, the node at {behind}: this proves nothing",
            replica.name
        );
    }
    cut_links(&cluster).await;
    tokio::time::sleep(SEVERAL_ATTEMPTS).await;
    assert_eq!(
        cluster.full_syncs(),
        full_syncs,
        "answered by what one node knows"
    );
    for replica in cluster.components_of_kind("replica") {
        let mut conn = cluster.connect(&replica.name).await;
        assert_eq!(
            info_field(&mut conn, "replication", "master_link_status").await,
            "down"
        );
    }

    for name in ["journal-2", "journal-3"] {
        cluster.signal(name, Signal::CONT);
    }
    tokens.wait_for_progress(100, SOON).await;
    wait_for_all_links(&cluster).await;
    assert_eq!(cluster.full_syncs(), full_syncs, "a replica was synced anew");
    assert_nothing_lost(&cluster, tokens).await;
    cluster.down().await;
}

#[test]
fn catches_a_psync_reply_from_an_unconfirmed_tail() {
    assert_catches(
        "h08_a_replica_that_is_ahead_of_a_restarted_node_waits_and_is_not_synced_anew",
        "h08_unconfirmed_tail",
    );
}

#[tokio::test]
async fn h08_replicas_that_reconnect_all_through_a_rolling_restart_take_no_full_sync() {
    let mut cluster = start().await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 8, "h08");
    tokens.wait_for_progress(200, SOON).await;
    let full_syncs = cluster.full_syncs();
    for name in ["journal-1", "journal-2", "journal-3"] {
        cluster.dev("stop", name).await;
        cut_links(&cluster).await;
        tokens.wait_for_progress(200, SOON).await;
        cluster.dev("start", name).await;
        let (journal, address) = (cluster.journal(), cluster.component(name).address);
        eventually(&format!("{name} confirmed again"), SOON, || async {
            // Make the replicas reconnect at every stage of the node's return.
            cut_links(&cluster).await;
            let node = journal.describe_node(&address, true).await;
            match node {
                Ok(node) if node.confirmed => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        wait_for_all_links(&cluster).await;
    }
    // Now restart all nodes at once.
    tokens.wait_for_progress(200, SOON).await;
    for name in ["journal-1", "journal-2", "journal-3"] {
        cluster.kill(name);
    }
    cut_links(&cluster).await;
    for name in ["journal-1", "journal-2", "journal-3"] {
        cluster.dev("start", name).await;
        cut_links(&cluster).await;
    }
    tokens.wait_for_progress(200, Duration::from_secs(40)).await;
    wait_for_all_links(&cluster).await;
    assert_eq!(cluster.full_syncs(), full_syncs, "a replica was synced anew");
    assert_nothing_lost(&cluster, tokens).await;
    cluster.down().await;
}

#[tokio::test]
async fn a_proxy_that_starts_before_the_journal_releases_its_predecessors_lease() {
    let options = Options::default().replicas(0).restart("100ms");
    let mut cluster = DevCluster::start(options.flags("proxy", "--lease-ms 60000")).await;
    exec(&mut cluster.connect("proxy-1").await, ("SET", "k", "v")).await;
    for name in ["journal-1", "journal-2"] {
        cluster.dev("stop", name).await;
    }
    cluster.kill_all(&["proxy-1"]).await;
    let log = || cluster.log("proxy-1");
    wait_for_log_with_all(&["is released once the journal answers"], SOON, log).await;
    cluster.dev("start", "journal-1").await;
    wait_for_log_with_all(&["released the lease of the previous proxy process"], SOON, log).await;
    cluster.down().await;
}

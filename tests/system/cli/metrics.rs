//! Tests that the metrics reflect writes, compactions and killed processes.

use redoubt_tests::{DevCluster, Options, Scrape, ensure, eventually, query, succeeded};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

async fn scrape(cluster: &DevCluster, name: &str) -> Scrape {
    let at = cluster.component(name).metrics.expect("it has metrics");
    Scrape::fetch(&at).await.unwrap_or_else(|e| panic!("{name}: {e}"))
}

/// Waits until the metrics of the component `name` satisfy `condition`.
async fn wait_for_metrics(
    cluster: &DevCluster,
    name: &str,
    description: &str,
    condition: impl Fn(&Scrape) -> bool,
) -> Scrape {
    let at = cluster.component(name).metrics.expect("it has metrics");
    eventually(description, SOON, || async {
        let samples = Scrape::fetch(&at).await?;
        if condition(&samples) {
            Ok(samples)
        } else {
            Err(format!("{name} tells {samples:#?}"))
        }
    })
    .await
}

async fn write(cluster: &DevCluster, keys: u32) {
    let mut conn = cluster.connect("proxy-1").await;
    for i in 0..keys {
        let value = "v".repeat(1000);
        let () = query(&mut conn, ("SET", format!("k{i}"), value)).await;
    }
}

#[tokio::test]
async fn metrics_follow_writes_compactions_and_kills() {
    let cluster = DevCluster::start(Options::default().no_sync_delay()).await;
    let leader = cluster.leader().await;
    let replica = cluster.component("replica-1").address;

    // Write some keys.
    let before = scrape(&cluster, &leader).await;
    write(&cluster, 100).await;
    let after = scrape(&cluster, &leader).await;
    let tail = "redoubt_journal_tail_offset_bytes";
    assert!(after.value(tail) > before.value(tail) + 100_000.0);
    let transactions = "redoubt_journal_groups_total";
    assert!(after.value(transactions) >= before.value(transactions) + 100.0);
    for (name, value) in [
        ("redoubt_journal_is_leader", 1.0),
        ("redoubt_journal_role{role=\"leader\"}", 1.0),
        ("redoubt_journal_role{role=\"follower\"}", 0.0),
        ("redoubt_journal_lease_held", 1.0),
        ("redoubt_journal_disk_condition{condition=\"well\"}", 1.0),
        ("redoubt_journal_base_offset_bytes", 0.0),
        ("redoubt_journal_bases_bytes", 0.0),
        ("redoubt_journal_differing_replicas", 0.0),
    ] {
        assert_eq!(after.value(name), value, "{name}");
    }
    assert!(after.value("redoubt_journal_editlogs_bytes") > 100_000.0);
    let proxy = scrape(&cluster, "proxy-1").await;
    assert_eq!(proxy.value("redoubt_proxy_serving"), 1.0);
    assert_eq!(proxy.value("redoubt_proxy_sessions_total"), 1.0);
    assert_eq!(
        proxy.value("redoubt_proxy_epoch"),
        after.value("redoubt_journal_epoch")
    );
    assert!(proxy.value("redoubt_proxy_committed_offset_bytes") >= after.value(tail));
    assert!(proxy.value("redoubt_proxy_since_commit_seconds") < 15.0);
    for (samples, name) in [
        (&after, "journal_commit_duration_seconds"),
        (&after, "journal_batch_size_bytes"),
        (&proxy, "proxy_hold_duration_seconds"),
    ] {
        assert!(samples.value(&format!("redoubt_{name}_count")) >= 100.0, "{name}");
        assert!(samples.value(&format!("redoubt_{name}_sum")) > 0.0, "{name}");
    }
    assert!(after.value("redoubt_journal_sync_duration_seconds_count") > 0.0);
    let acked = format!("redoubt_replay_replica_acked_offset_bytes{{replica=\"{replica}\"}}");
    wait_for_metrics(&cluster, "replay-1", "the replica's acknowledgement", |samples| {
        let lag = format!("redoubt_replay_replica_lag_bytes{{replica=\"{replica}\"}}");
        samples.get(&acked) >= Some(after.value(tail)) && samples.get(&lag) == Some(0.0)
    })
    .await;

    // Run a compaction.
    succeeded(cluster.admin(&["compact"]).await);
    let compacted = wait_for_metrics(&cluster, "replay-1", "a compaction that is done", |samples| {
        samples.value("redoubt_replay_compactions_done_total") == 1.0
    })
    .await;
    assert_eq!(compacted.value("redoubt_replay_compactions_failed_total"), 0.0);
    assert_eq!(compacted.value("redoubt_replay_last_compaction_base_keys"), 100.0);
    let bytes = compacted.value("redoubt_replay_last_compaction_base_bytes");
    for n in 1..=3 {
        let node = format!("journal-{n}");
        let with_base = wait_for_metrics(&cluster, &node, "the base on every node", |samples| {
            samples.get("redoubt_journal_holds_base") == Some(1.0)
        })
        .await;
        assert!(with_base.value("redoubt_journal_base_offset_bytes") >= after.value(tail));
        assert!(with_base.value("redoubt_journal_since_base_bytes") < 10_000.0);
        assert!(with_base.value("redoubt_journal_base_age_seconds") < 60.0);
        assert!(with_base.value("redoubt_journal_bases_bytes") >= bytes);
    }

    // Kill the master, so that the proxy starts a new session. Then stop the journal's leader.
    cluster.kill_all(&["master-1"]).await;
    wait_for_metrics(&cluster, "proxy-1", "another session", |samples| {
        samples.value("redoubt_proxy_serving") == 1.0
            && samples.value("redoubt_proxy_sessions_total") == 2.0
            && samples.value("redoubt_proxy_takeover_duration_seconds_count") == 2.0
            && samples.value("redoubt_proxy_hold_duration_seconds_count") >= 100.0
            && samples.get("redoubt_proxy_epoch") > proxy.get("redoubt_proxy_epoch")
    })
    .await;
    cluster.dev("stop", &leader).await;
    let gone = cluster.component(&leader).metrics.unwrap();
    assert!(Scrape::fetch(&gone).await.is_err());
    eventually("another leader", SOON, || async {
        let mut leaders = 0.0;
        for node in cluster
            .components_of_kind("journal")
            .iter()
            .filter(|c| c.name != leader)
        {
            let samples = Scrape::fetch(node.metrics.as_ref().unwrap()).await?;
            leaders += samples.value("redoubt_journal_is_leader");
        }
        ensure(leaders == 1.0, format!("{leaders} nodes lead"))
    })
    .await;
}

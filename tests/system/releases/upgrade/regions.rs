//! Tests that two regions become a pair and switch, while each runs nodes and cells of both versions. Each region has its own CA.

use super::cluster::{Cluster, DEFAULT, SOON, Version};
use super::{Load, assert_nothing_lost, versions};
use redoubt_tests::{Outcome, eventually};

#[tokio::test]
async fn regions_of_both_versions_pair_and_switch() {
    let (earlier, today) = versions();
    let versions = [&earlier, &today];
    let mut regions = [Cluster::with_tls(&earlier).await, Cluster::with_tls(&today).await];
    for (region, version) in versions.into_iter().enumerate() {
        let remote = &regions[1 - region];
        let (endpoints, files) = (remote.addresses().join(","), remote.dir().join("tls/mirror"));
        let cluster = &mut regions[region];
        cluster.node_flags = format!(
            "--remote-endpoints {endpoints} --remote-ca {0}/ca.pem --remote-cert {0}/cert.pem --remote-key {0}/key.pem",
            files.display()
        );
        // The leader keeps the region's version, and one follower gets the other version.
        cluster.start_nodes(version).await;
        let leader = eventually("a leader", SOON, || async {
            let status = cluster.status(DEFAULT, version).await?;
            let json: serde_json::Value = serde_json::from_str(&status).unwrap();
            let leader = cluster
                .addresses()
                .iter()
                .position(|node| json["leader"] == *node);
            leader.ok_or(status)
        });
        let follower = (leader.await + 1) % 3;
        cluster.stop_node(follower).await;
        cluster.start_node(follower, versions[1 - region]);
    }

    regions[0].start_cells(DEFAULT, versions).await;
    regions[0].wait_until_healthy(DEFAULT, &today).await;
    let (to, admin) = (
        regions[1].addresses().join(","),
        regions[1].dir().join("tls/admin"),
    );
    let add = format!("mirror add --to {to} --to-admin {}", admin.display());
    regions[0].run_until_success(&today, &add).await;
    regions[1].start_cells(DEFAULT, versions).await;

    let mut outcomes = Vec::new();
    write_and_switch(&regions[0], &regions[1], [&today, &earlier], &mut outcomes).await;
    write_and_switch(&regions[1], &regions[0], [&earlier, &today], &mut outcomes).await;

    // Both regions become sources. The first gives up, which its earlier leader allows only if today's follower knows that entry.
    regions[0].run(&earlier, "mirror remove").await;
    regions[1].run(&today, "mirror promote --accept-loss").await;
    regions[0]
        .run_until_success(&today, "mirror rejoin --give-up --save lost.json")
        .await;
    // The journal has a new cluster id, so its replays have exited.
    regions[0].start_cells(DEFAULT, versions).await;
    write_and_switch(&regions[1], &regions[0], [&today, &earlier], &mut outcomes).await;
}

/// Switches under load with the first command line, after both have called both regions well.
async fn write_and_switch(
    source: &Cluster,
    mirror: &Cluster,
    clis: [&Version; 2],
    outcomes: &mut Vec<Outcome>,
) {
    let load = Load::start(source, &outcomes.len().to_string());
    load.progress().await;
    for cli in clis {
        source.wait_until_well(cli).await;
        mirror.wait_until_well(cli).await;
    }
    source.run_until_success(clis[0], "mirror switch").await;
    outcomes.extend(load.stop().await);
    mirror.wait_until_healthy(DEFAULT, clis[0]).await;
    assert_nothing_lost(mirror, clis[0], outcomes).await;
}

//! Tests that the proxy, replay and command line of the earlier release work with nodes of the current version, while these nodes hold
//! named journals.

use super::cluster::{Cluster, SOON};
use super::{Load, assert_nothing_lost, versions};
use redoubt_client::WriterError;
use redoubt_tests::{contains, eventually, read_journal_bytes, take_over_and_write};
use redoubt_types::{JournalName, Quota};

#[tokio::test]
async fn earlier_programs_work_against_nodes_that_carry_named_journals() {
    let (earlier, today) = versions();
    let mut cluster = Cluster::start(&earlier).await;
    let load = Load::start(&cluster, "default");
    // This client does not contact the last node, so the leader itself must find out that node's version.
    let catalog = cluster.client_of(0..2, "default");
    let create = async |name| {
        catalog
            .create_journal(&JournalName::parse(name).unwrap(), Quota::default(), SOON)
            .await
    };

    for node in 0..3 {
        cluster.wait_until_healthy(&earlier).await;
        cluster.stop_node(node).await;
        if node == 2 && !earlier.has_node_flag("--named-editlog-bytes").await {
            // The last node returns as a follower with the earlier version. That version could not read a catalog entry in its log, so the
            // leader must refuse to create a journal.
            load.progress().await;
            cluster.start_node(node, &earlier);
            cluster.wait_until_healthy(&earlier).await;
            match create("early").await {
                Err(WriterError::Refused { message, .. }) if message.contains("without named journals") => {
                    println!("refused: {message}")
                }
                other => panic!("creating a journal beside an earlier node gave {other:?}"),
            }
            cluster.stop_node(node).await;
        }
        cluster.start_node(node, &today);
        load.progress().await;
    }
    cluster.wait_until_healthy(&earlier).await;
    for name in ["shop", "blog"] {
        create(name).await.unwrap();
    }
    let shop = cluster.client("shop");
    eventually("the new journal", SOON, || shop.describe(SOON)).await;
    take_over_and_write(&shop, b"key", b"only in shop").await;
    cluster.wait_until_healthy(&earlier).await;
    cluster.compact(&earlier).await;
    cluster.hand_over(&earlier).await;

    // The command line of the earlier release must replace node 0 in the named journals too. Otherwise those journals have no majority when
    // node 1 stops.
    cluster.wipe_and_replace(0, &today, &earlier).await;
    cluster.stop_node(1).await;
    assert!(contains(&read_journal_bytes(&shop).await, b"only in shop"));
    load.progress().await;
    cluster.start_node(1, &today);
    cluster.wait_until_healthy(&earlier).await;
    assert_nothing_lost(&cluster, &earlier, &load.stop().await).await;
}

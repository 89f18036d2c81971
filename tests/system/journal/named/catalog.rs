//! Tests the creation and deletion of journals and of their copies on the nodes. A new journal or copy must never be mistaken for an
//! earlier one of the same name.

use super::ledger::payload;
use super::load::{append, new_writer};
use super::{SMALL_FILES, SOON};
use redoubt_client::{Reason, WriterError};
use redoubt_proto::v1::{self, append_response::Outcome, journal_client::JournalClient};
use redoubt_tests::{NodeSet, eventually, read_journal_bytes};
use redoubt_types::{ClusterId, JournalName, WallTime, payload_crc};
use std::time::Duration;

async fn assert_every_node_holds(nodes: &NodeSet, journal: &str, sequences: &[u64]) {
    let expected: Vec<u8> = sequences.iter().flat_map(|n| payload(journal, *n, 0)).collect();
    for node in 0..3 {
        assert_eq!(
            read_journal_bytes(&nodes.client_at(node, journal)).await,
            expected,
            "{journal} on node {node}"
        );
    }
}

/// Sends each node an append that is valid except for its cluster id, and asserts that it is refused.
async fn assert_appends_are_refused(nodes: &NodeSet, journal: &str, cluster: ClusterId) {
    let (now, bytes) = (
        nodes.client(journal).describe(SOON).await.unwrap(),
        payload(journal, 8, 0),
    );
    let request = v1::AppendRequest {
        cluster_id: cluster.to_string(),
        journal: journal.to_owned(),
        entry: Some(v1::Entry {
            epoch: now.writer.epoch.unwrap().get(),
            replid: now.lineage.last().replid.to_string(),
            start: now.position.tail.get(),
            chain: now.position.tail_chain.get(),
            payload_crc: payload_crc(&bytes),
            payload: bytes,
            captured_wall_ms: 1,
        }),
        ..Default::default()
    };
    for node in 0..3 {
        let mut client = JournalClient::connect(format!("http://{}", nodes.address(node)))
            .await
            .unwrap();
        let responses = client.append(futures_util::stream::iter([request.clone()])).await;
        match responses
            .unwrap()
            .into_inner()
            .message()
            .await
            .unwrap()
            .unwrap()
            .outcome
        {
            Some(Outcome::Refused(refusal)) if refusal.reason() == v1::Reason::WrongCluster => {}
            other => panic!("node {node} answered {other:?}"),
        }
    }
}

async fn node_id_of_copy(nodes: &NodeSet, node: usize, journal: &str) -> u64 {
    eventually("an open copy", SOON, || async {
        let listed = nodes.listed_journal(node, journal).await?;
        listed.copy.map(|copy| copy.node_id).ok_or(listed.trouble)
    })
    .await
}

#[tokio::test]
async fn a_node_that_missed_a_journals_creation_votes_without_a_change_of_members() {
    let mut nodes = NodeSet::start(SMALL_FILES).await;
    // Only the first named journal needs every node.
    nodes.create(&["first"]).await;
    nodes.kill(2).await;
    nodes.create(&["fresh"]).await;
    append(&mut new_writer(&nodes.client("fresh")).await, "fresh", 7)
        .await
        .unwrap();

    nodes.kill(1).await;
    nodes.start_node(2);
    eventually("a quorum with the third node", SOON, || async {
        nodes
            .client_at(2, "fresh")
            .describe(SOON)
            .await
            .map_err(|error| error.to_string())
    })
    .await;
    assert_eq!(
        read_journal_bytes(&nodes.client_at(2, "fresh")).await,
        payload("fresh", 7, 0)
    );

    // A second copy with that id would have forgotten the votes of the first.
    let (claimed, dir) = (
        node_id_of_copy(&nodes, 2, "fresh").await,
        nodes.copy_dir(2, "fresh").await,
    );
    nodes.kill(2).await;
    std::fs::remove_dir_all(dir).unwrap();
    nodes.start_node(1);
    nodes.start_node(2);
    eventually("all copies", SOON, || nodes.all_copies_vote()).await;
    assert_ne!(node_id_of_copy(&nodes, 2, "fresh").await, claimed);
}

#[tokio::test]
async fn journals_are_created_and_deleted_while_a_node_is_down() {
    let mut nodes = NodeSet::start(SMALL_FILES).await;
    nodes.create(&["gone", "again"]).await;
    eventually("all copies", SOON, || nodes.all_copies_vote()).await;
    let old_client = nodes.client("again");
    let mut old_writer = new_writer(&old_client).await;
    let old = old_client.describe(SOON).await.unwrap();
    append(&mut old_writer, "again", 0).await.unwrap();
    let mut old_dirs = Vec::new();
    for node in 0..3 {
        old_dirs.extend([
            nodes.copy_dir(node, "gone").await,
            nodes.copy_dir(node, "again").await,
        ]);
    }
    assert!(old_dirs.iter().all(|dir| dir.exists()), "{old_dirs:?}");

    nodes.kill(2).await;
    for journal in ["gone", "again"] {
        let (name, number) = (
            JournalName::parse(journal).unwrap(),
            nodes.listed_journal(0, journal).await.unwrap().number,
        );
        nodes
            .client("default")
            .delete_journal(&name, number, SOON)
            .await
            .unwrap();
    }
    nodes.create(&["again", "fresh"]).await;
    for journal in ["again", "fresh"] {
        append(&mut new_writer(&nodes.client(journal)).await, journal, 7)
            .await
            .unwrap();
    }

    // This node restarts with its copies of the deleted journals, and it may have been their leader.
    nodes.start_node(2);
    old_writer.push(payload("again", 1, 0), WallTime::from_ms(1));
    eventually("all copies", SOON, || nodes.all_copies_vote()).await;
    let renewed = old_client
        .renew(
            old.writer.epoch.unwrap(),
            old.writer.holder.unwrap(),
            redoubt_types::limits::RPC_DEADLINE,
            SOON,
        )
        .await;
    assert!(
        matches!(
            renewed,
            Err(WriterError::Refused {
                reason: Reason::WrongCluster,
                ..
            })
        ),
        "{renewed:?}"
    );
    assert_appends_are_refused(&nodes, "again", old.cluster).await;
    assert!(!matches!(
        futures_util::FutureExt::now_or_never(old_writer.next()),
        Some(Ok(_))
    ));
    let listed: Vec<String> = nodes
        .list(2)
        .await
        .unwrap()
        .into_iter()
        .map(|listed| listed.name)
        .collect();
    assert_eq!(listed, ["default", "again", "fresh"]);
    for journal in ["again", "fresh"] {
        assert_every_node_holds(&nodes, journal, &[7]).await;
    }
    eventually("the removal of deleted data", SOON, || async {
        old_dirs
            .iter()
            .find(|dir| dir.exists())
            .map_or(Ok(()), |dir| Err(dir.display()))
    })
    .await;
}

#[tokio::test]
async fn a_removed_copy_is_rebuilt_and_never_votes_as_its_predecessor() {
    let mut nodes = NodeSet::start(SMALL_FILES).await;
    nodes.create(&["shop"]).await;
    eventually("all copies", SOON, || nodes.all_copies_vote()).await;
    let (dir, old) = (
        nodes.copy_dir(1, "shop").await,
        node_id_of_copy(&nodes, 1, "shop").await,
    );

    // Only nodes 0 and 1 get this write, and node 1 then loses it.
    nodes.kill(2).await;
    append(&mut new_writer(&nodes.client("shop")).await, "shop", 0)
        .await
        .unwrap();
    nodes.kill(0).await;
    nodes.kill(1).await;
    std::fs::remove_dir_all(dir).unwrap();

    // If the empty copy voted, node 2 would lead without the write.
    nodes.start_node(1);
    nodes.start_node(2);
    nodes.client("default").describe(SOON).await.unwrap();
    assert_ne!(node_id_of_copy(&nodes, 1, "shop").await, old);
    let described = nodes.client("shop").describe(Duration::from_secs(5)).await;
    assert!(
        !described.as_ref().is_ok_and(|found| found.confirmed),
        "{described:?}"
    );

    nodes.start_node(0);
    eventually("the new copy's vote", SOON, || nodes.all_copies_vote()).await;
    nodes.kill(0).await;
    append(&mut new_writer(&nodes.client("shop")).await, "shop", 1)
        .await
        .unwrap();
    nodes.start_node(0);
    assert_every_node_holds(&nodes, "shop", &[0, 1]).await;
}

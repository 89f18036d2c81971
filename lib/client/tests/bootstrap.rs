//! Bootstrap creates exactly one cluster, however often it is interrupted (H6).

use crate::fake::FakeCluster;
use redoubt_client::{ClientError, Reason};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn h06_all_nodes_persist_the_identical_membership_and_a_second_call_changes_nothing() {
    let fake = FakeCluster::empty(3).await;
    let cluster = fake.client().bootstrap(DEADLINE).await.unwrap();
    let seeds = Vec::from_iter(fake.nodes.iter().map(|n| n.disk().seed.clone().unwrap()));
    assert!(seeds.iter().all(|s| *s == seeds[0]));
    assert_eq!(seeds[0].cluster_id, cluster.to_string());
    let ids: Vec<_> = seeds[0].members.iter().map(|m| m.node_id).collect();
    assert_eq!(ids, [98, 99, 100]);
    assert_eq!(fake.client().bootstrap(DEADLINE).await.unwrap(), cluster);
    assert_eq!(fake.nodes[1].disk().seed.as_ref(), Some(&seeds[0]));
}

#[tokio::test]
async fn h06_no_cluster_is_created_while_a_node_is_unreachable() {
    let mut fake = FakeCluster::empty(3).await;
    fake.nodes[2].kill().await;
    let refused = fake.client().bootstrap(Duration::from_millis(600)).await;
    let Err(ClientError::Unavailable(why)) = refused else {
        panic!("{refused:?}")
    };
    assert!(why.contains(&fake.nodes[2].address), "{why}");
    assert!(fake.nodes.iter().all(|n| n.disk().seed.is_none()));
}

#[tokio::test]
async fn h06_a_bootstrap_cut_midway_is_completed_by_the_next() {
    let fake = FakeCluster::empty(3).await;
    let first = fake.client().bootstrap(DEADLINE).await.unwrap();
    // Simulate a first call that was interrupted after it had bootstrapped only one node.
    for node in &fake.nodes[..2] {
        node.disk().seed = None;
    }
    let second = fake.client().bootstrap(DEADLINE).await.unwrap();
    assert_eq!(second, first, "never a second cluster");
    let seeds = Vec::from_iter(fake.nodes.iter().map(|n| n.disk().seed.clone().unwrap()));
    assert!(seeds.iter().all(|s| *s == seeds[0]));
}

#[tokio::test]
async fn h06_a_wiped_node_is_refused() {
    let fake = FakeCluster::empty(3).await;
    fake.client().bootstrap(DEADLINE).await.unwrap();
    {
        let mut disk = fake.nodes[1].disk();
        disk.seed = None;
        disk.node_id = 4711;
    }
    let refused = fake.client().bootstrap(DEADLINE).await;
    let Err(ClientError::Refused { reason, message }) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(reason, Reason::NotBootstrapped);
    assert!(message.contains("`n1`"), "{message}");
    assert!(fake.nodes[1].disk().seed.is_none());
}

#[tokio::test]
async fn h06_two_concurrent_bootstraps_create_the_same_cluster() {
    for _ in 0..10 {
        let fake = FakeCluster::empty(3).await;
        let (a, b) = (fake.client(), fake.client());
        let (a, b) = futures_util::join!(a.bootstrap(DEADLINE), b.bootstrap(DEADLINE));
        assert_eq!(a.unwrap(), b.unwrap());
        let seeds = Vec::from_iter(fake.nodes.iter().map(|n| n.disk().seed.clone().unwrap()));
        assert!(seeds.iter().all(|s| *s == seeds[0]));
    }
}

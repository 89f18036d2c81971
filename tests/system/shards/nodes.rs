//! Tests shards whose journals have quorums, although one node is in trouble. `chaos` has the test of a cut between two nodes.

use super::run;
use redoubt_tests::sharded::{CellOptions, Sharded};
use redoubt_tests::{NodeSet, ensure, eventually};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// This takes about 10 s, because the restarted node must get its leadership back.
#[tokio::test]
async fn a_move_ends_although_the_leader_of_the_target_lacks_its_copy_of_the_source() {
    let mut dataset = Sharded::start_on(NodeSet::start("").await, 2, 0, CellOptions::default()).await;
    let nodes = &mut dataset.nodes;
    eventually("all copies", SOON, || nodes.all_copies_vote()).await;
    let node = (nodes.listed_journal(0, "data-2").await.unwrap().number % 3) as usize;
    let identity = nodes.copy_dir(node, "data-1").await.join("identity");
    nodes.stop(node).await;
    std::fs::remove_file(&identity).unwrap();
    std::fs::create_dir(&identity).unwrap();
    nodes.start_node(node);
    eventually(
        "a leader of the target without a copy of the source",
        SOON,
        || async {
            let source = nodes.listed_journal(node, "data-1").await?.copy;
            let target = nodes.listed_journal(node, "data-2").await?.copy;
            let is_ready = source.is_none() && target.as_ref().is_some_and(|copy| copy.role == "leader");
            ensure(is_ready, format!("{source:?} {target:?}"))
        },
    )
    .await;
    dataset.start_cells(1..=2, 1).await;
    dataset.client().exec(("SET", "b", 1)).await;
    run(
        &dataset,
        "shards move data --slots 3300 --to data-2 --yes --timeout 10s",
    )
    .await;
    assert_eq!(dataset.client().query::<u64>(("INCR", "b")).await, 2);
}

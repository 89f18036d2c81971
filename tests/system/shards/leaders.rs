//! Tests which nodes lead a dataset's shards.

use redoubt_tests::sharded::{CellOptions, Sharded};
use redoubt_tests::{NodeSet, ensure, eventually};
use std::time::Duration;

/// This takes 5 to 12 s, because a node waits 5 s before each handover.
#[tokio::test]
async fn leaders_spread_although_all_journal_numbers_prefer_one_node() {
    let nodes = NodeSet::start("--editlog-bytes 4MiB --reserve-bytes 8MiB").await;
    // The shards get the numbers 1, 4 and 7, which all prefer node 1.
    let journals = ["data-1", "a", "b", "data-2", "c", "d", "data-3"];
    nodes.create(&journals).await;
    let dataset = Sharded::start_on(nodes, 3, 0, CellOptions::default()).await;
    eventually(
        "a shard's leader on each node",
        Duration::from_secs(90),
        || async {
            let leaders = dataset.nodes.leaders().await?;
            let nodes = journals.map(|journal| leaders.get(journal).map(|(node, _)| *node));
            ensure(nodes == [1, 2, 0, 0, 2, 0, 2].map(Some), format!("{leaders:?}"))
        },
    )
    .await;
}

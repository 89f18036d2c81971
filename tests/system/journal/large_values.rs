//! Tests H4 with real processes: a journal stays within its disk quota even if all its editlogs begin inside a transaction.

use redoubt_tests::{Cell, NodeSet, ensure, eventually, try_connect};
use redoubt_types::Quota;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
const VALUE_BYTES: usize = 3_000_000;
const QUOTA: u64 = Quota::DISK_BYTES_MIN;

/// Overwrites one key until the write is acknowledged.
async fn overwrite(cell: &Cell) {
    eventually("a large write", SOON, || async {
        let mut client = try_connect(cell.port).await?;
        let mut set = redis::cmd("SET");
        set.arg("key").arg(vec![b'x'; VALUE_BYTES]);
        set.exec_async(&mut client).await
    })
    .await;
}

/// Waits until the journal is stuck: its files have reached the quota, and its base already covers every complete transaction, so nothing
/// is left to compact.
async fn wait_until_stuck(nodes: &NodeSet) {
    let journal = nodes.client("large");
    eventually("a full journal with nothing to compact", SOON, || async {
        nodes.ensure_full("large", QUOTA).await?;
        let now = journal.describe(SOON).await.map_err(|error| error.to_string())?;
        let is_covered = now.base.is_some_and(|base| base.at() == now.position.tail);
        ensure(is_covered, "the base ends before the tail".to_owned())
    })
    .await;
}

#[tokio::test]
async fn a_journal_that_large_values_have_filled_resumes_and_keeps_trimming() {
    let mut nodes = NodeSet::start("--editlog-bytes 4MiB --reserve-bytes 8MiB").await;
    nodes.set_trimming_bug(true);
    nodes.create(&["large"]).await;
    nodes.set_quota("large", Some(QUOTA), None).await;
    let cell = Cell::start(&nodes, "large").await;
    let _replica = cell.start_replica().await;
    let writes = async {
        loop {
            overwrite(&cell).await;
        }
    };
    tokio::select! {
        biased;
        () = wait_until_stuck(&nodes) => {}
        () = writes => {}
    }

    nodes.kill_all().await;
    nodes.set_trimming_bug(false);
    (0..3).for_each(|node| nodes.start_node(node));
    for _ in 0..=QUOTA as usize / VALUE_BYTES {
        overwrite(&cell).await;
    }
}

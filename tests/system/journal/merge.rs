//! Merging editlogs affects no client, even while nodes are written to, read from and killed.

use redoubt_tests::{
    DevCluster, Options, TokenWriters, ensure, eventually, query, read_journal_bytes, succeeded, try_exec,
    wait_for_log,
};
use std::time::Duration;

const NODES: [&str; 3] = ["journal-1", "journal-2", "journal-3"];
const SOON: Duration = Duration::from_secs(60);

/// Returns the names of the files of `node` that begin with `prefix`.
fn file_names(cluster: &DevCluster, node: &str, prefix: &str) -> Vec<String> {
    let entries = std::fs::read_dir(cluster.dir.join(node).join("data")).unwrap();
    let file_names = entries.map(|e| e.unwrap().file_name().into_string().unwrap());
    file_names.filter(|n| n.starts_with(prefix)).collect()
}

/// Returns how many editlogs the merged files of `node` contain.
fn count_merged_editlogs(cluster: &DevCluster, node: &str) -> u64 {
    let ranges = file_names(cluster, node, "contents-")
        .into_iter()
        .filter_map(|name| {
            let (first, last) = name.strip_prefix("contents-")?.split_once('-')?;
            Some(last.parse::<u64>().ok()? + 1 - first.parse::<u64>().ok()?)
        });
    ranges.sum()
}

/// Writes until every node has merged `more` further editlogs.
async fn write_until_merged(cluster: &DevCluster, more: u64) {
    let before = NODES.map(|node| count_merged_editlogs(cluster, node));
    let mut proxy = cluster.connect("proxy-1").await;
    eventually("merged files", SOON, || async {
        let mut proxy = proxy.clone();
        for n in 0..20 {
            let set = ("SET", format!("big:{n}"), vec![b'x'; 30_000]);
            try_exec(&mut proxy, set).await.map_err(|e| e.to_string())?;
        }
        let now = NODES.map(|node| count_merged_editlogs(cluster, node));
        ensure(
            before.iter().zip(now).all(|(before, now)| now >= before + more),
            format!("{before:?} and now {now:?}"),
        )
    })
    .await;
    let _: String = query(&mut proxy, "PING").await;
}

#[tokio::test]
async fn editlogs_are_merged_while_nodes_are_written_to_read_and_killed() {
    let args = [
        "--editlog-bytes=262144",
        "--reserve-bytes=524288",
        // With a tiny cache, reads come from the files.
        "--cache-bytes=65536",
        "--merge-every=1",
        "--merge-at-files=4",
        "--merge-bytes=8388608",
        "--merge-bytes-per-second=67108864",
        "--scrub-every=1",
    ];
    let mut cluster = DevCluster::start(Options::default().flags("journal", &args.join(" "))).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 4, "merge");
    // The test kills nodes only after a merge. The writers must still be running then, so that each kill interrupts writes.
    tokens.full_speed_for(6 * SOON);
    tokens.wait_for_progress(100, SOON).await;
    write_until_merged(&cluster, 8).await;
    for node in NODES {
        // The kill interrupts the node at an arbitrary point.
        let old = cluster.kill(node);
        let tail = async { read_journal_bytes(&cluster.journal()).await.len() };
        let (read, ()) = tokio::join!(tail, write_until_merged(&cluster, 8));
        assert!(read > 100_000, "{read} bytes are served");
        cluster.wait_for_restart(node, old).await;
        tokens.wait_for_progress(50, SOON).await;
    }
    let outcome = tokens.stop().await;
    assert_eq!(outcome.broken, 0);
    cluster.assert_nothing_lost(&outcome).await;
    succeeded(cluster.admin(&["verify"]).await);
    for node in NODES {
        eventually("few files", SOON, || async {
            let files = file_names(&cluster, node, "editlog-");
            let merged = count_merged_editlogs(&cluster, node);
            if merged > 16 && files.len() < 16 {
                println!("{node}: {} files, {merged} segments in merged ones", files.len());
                return Ok(());
            }
            Err(format!("{merged} are merged, {files:?}"))
        })
        .await;
        wait_for_log("merged editlogs into one", SOON, || cluster.log(node)).await;
        assert!(
            !cluster.log(node).contains("stored data is damaged"),
            "{}",
            cluster.log(node)
        );
    }
    cluster.down().await;
}

//! Merging editlogs affects no client, even while nodes are written to, read from and killed.

use redoubt_tests::{DevCluster, Options, Tokens, eventually, query, served, succeeded};
use std::time::Duration;

const NODES: [&str; 3] = ["journal-1", "journal-2", "journal-3"];
const SOON: Duration = Duration::from_secs(60);

/// Returns the names of the files of `node` that begin with `prefix`.
fn names(cluster: &DevCluster, node: &str, prefix: &str) -> Vec<String> {
    let entries = std::fs::read_dir(cluster.dir.join(node).join("data")).unwrap();
    let names = entries.map(|e| e.unwrap().file_name().into_string().unwrap());
    names.filter(|n| n.starts_with(prefix)).collect()
}

/// Returns how many editlogs the merged files of `node` contain.
fn merged_segments(cluster: &DevCluster, node: &str) -> u64 {
    let ranges = names(cluster, node, "contents-").into_iter().filter_map(|name| {
        let (first, last) = name.strip_prefix("contents-")?.split_once('-')?;
        Some(last.parse::<u64>().ok()? + 1 - first.parse::<u64>().ok()?)
    });
    ranges.sum()
}

/// Writes until every node has merged `more` further editlogs.
async fn merges(cluster: &DevCluster, more: u64) {
    let before = NODES.map(|node| merged_segments(cluster, node));
    let mut proxy = redoubt_tests::connect(cluster.port("proxy-1")).await;
    eventually("merged files", SOON, || async {
        let mut proxy = proxy.clone();
        for n in 0..20 {
            let set = redis::cmd("SET")
                .arg(format!("big:{n}"))
                .arg(vec![b'x'; 30_000])
                .to_owned();
            set.exec_async(&mut proxy).await.map_err(|e| e.to_string())?;
        }
        let now = NODES.map(|node| merged_segments(cluster, node));
        match before.iter().zip(now).all(|(before, now)| now >= before + more) {
            true => Ok(()),
            false => Err(format!("{before:?} and now {now:?}")),
        }
    })
    .await;
    let _: String = query(&mut proxy, "PING").await;
}

#[tokio::test]
async fn editlogs_are_merged_while_nodes_are_written_to_read_and_killed() {
    let args = [
        "--segment-bytes=262144",
        "--reserve-bytes=524288",
        // With a tiny cache, reads come from the files.
        "--cache-bytes=65536",
        "--merge-every=1",
        "--merge-at-files=4",
        "--merge-bytes=8388608",
        "--merge-bytes-per-second=67108864",
        "--scrub-every=1",
    ];
    let mut cluster = DevCluster::start(Options {
        args: args.iter().map(|arg| ("journal", (*arg).to_owned())).collect(),
        ..Options::default()
    })
    .await;
    let tokens = Tokens::start(cluster.port("proxy-1"), 4, "merge");
    // The test kills nodes only after a merge. The writers must still be running then, so that each kill interrupts writes.
    tokens.full_speed_for(6 * SOON);
    tokens.progress(100, SOON).await;
    merges(&cluster, 8).await;
    for node in NODES {
        // The kill interrupts the node at an arbitrary point.
        let old = cluster.kill(node);
        let tail = async { served(&cluster.journal()).await.len() };
        let (read, ()) = tokio::join!(tail, merges(&cluster, 8));
        assert!(read > 100_000, "{read} bytes are served");
        cluster.restarted(node, old).await;
        tokens.progress(50, SOON).await;
    }
    let outcome = tokens.stop().await;
    assert_eq!(outcome.broken, 0);
    cluster.assert_nothing_lost(&outcome).await;
    succeeded(cluster.admin(&["verify"]).await);
    for node in NODES {
        eventually("few files", SOON, || async {
            let files = names(&cluster, node, "editlog-");
            let merged = merged_segments(&cluster, node);
            if merged > 16 && files.len() < 16 {
                println!("{node}: {} files, {merged} segments in merged ones", files.len());
                return Ok(());
            }
            Err(format!("{merged} are merged, {files:?}"))
        })
        .await;
        assert!(cluster.log(node).contains("merged editlogs into one"));
        assert!(
            !cluster.log(node).contains("can't be read any more"),
            "{}",
            cluster.log(node)
        );
    }
    cluster.down().await;
}

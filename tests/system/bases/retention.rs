//! Tests that a deleted value leaves the nodes' files, although nobody writes or asks for a compaction. Also tests that new
//! nodes keep the history.

use redoubt_tests::{
    Cell, DevCluster, NodeSet, Options, REDIS_SERVER, Random, connect, contains, ensure, eventually, exec,
    redoubt, restore, succeeded, summary, tail_of, words_of,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

/// Returns the files under `dir` that hold `value`. A running node may remove any file meanwhile.
fn files_with(dir: &Path, value: &[u8]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            found.extend(files_with(&path, value));
        } else if contains(&std::fs::read(&path).unwrap_or_default(), value) {
            found.push(path);
        }
    }
    found
}

async fn assert_forgets_and_restores(nodes: &NodeSet, journal: &str, mut random: Random) {
    let cell = Cell::start(nodes, journal).await;
    cell.wait_until_serving().await;
    // An RDB file can't compress random bytes.
    let secret = Vec::from_iter((0..8).flat_map(|_| random.bits().to_le_bytes()));
    let mut conn = connect(cell.port).await;
    exec(&mut conn, ("MSET", "kept", 1, "secret", &secret[..])).await;
    let files = |node: usize| files_with(&nodes.data_dir(node), &secret);
    let is_in_base = |node: usize| {
        files(node)
            .iter()
            .any(|path| path.extension() == Some("rdb".as_ref()))
    };
    eventually("a base with the value on each node", SOON, || {
        std::future::ready(ensure((0..3).all(is_in_base), journal))
    })
    .await;

    exec(&mut conn, ("DEL", "secret")).await;
    eventually("files without the value", SOON, || {
        let left = Vec::from_iter((0..3).flat_map(files));
        std::future::ready(ensure(left.is_empty(), format!("{left:?}")))
    })
    .await;

    // On a busy machine, the moment may leave the retention before the restore starts. So each attempt makes a new moment.
    let dir = tempfile::tempdir().unwrap();
    let (file, endpoints) = (dir.path().join("moment.rdb"), nodes.endpoints());
    eventually("a restore within the retention", SOON, || async {
        exec(&mut conn.clone(), ("SET", "brief", 1)).await;
        let moment = tail_of(&nodes.client(journal), SOON).await;
        exec(&mut conn.clone(), ("DEL", "brief")).await;
        let source = format!("--endpoints {endpoints} --journal {journal} --to-offset {moment}");
        let line = format!(
            "restore {source} --redis-server {REDIS_SERVER} --rdb {}",
            file.display()
        );
        let (code, out, err) = redoubt(&words_of(&line)).await;
        ensure(code == 0, out + &err)
    })
    .await;
    assert_eq!(summary(&file).keys, 2);
}

#[tokio::test]
async fn a_deleted_value_leaves_every_file_of_a_quiet_journal() {
    let nodes = NodeSet::start("--retain-seconds 3").await;
    nodes.create(&["named"]).await;
    tokio::join!(
        assert_forgets_and_restores(&nodes, "default", Random::new(1, 0)),
        assert_forgets_and_restores(&nodes, "named", Random::new(1, 1)),
    );
}

#[test]
fn catches_a_new_member_that_fetches_only_the_newest_base() {
    redoubt_env::planted::assert_catches(
        "a_moment_can_be_restored_after_each_node_is_replaced",
        "new_member_lacks_earlier_bases",
    );
}

#[tokio::test]
async fn a_moment_can_be_restored_after_each_node_is_replaced() {
    let options = Options::default()
        .no_sync_delay()
        .flags("journal", "--editlog-bytes=64KiB --retain-bytes=1MiB");
    let mut cluster = DevCluster::start(options).await;
    let mut conn = cluster.connect("proxy-1").await;
    let mut write = async |count| {
        for _ in 0..count {
            exec(&mut conn, ("SET", "filler", "x".repeat(32 << 10))).await;
        }
        exec(&mut conn, ("SET", format!("after-{count}"), 1)).await;
        tail_of(&cluster.journal(), SOON).await.to_string()
    };
    write(40).await;
    cluster.compact().await;
    eventually("a trim on each node", SOON, || async {
        ensure(
            cluster
                .journal()
                .bases()
                .await
                .is_ok_and(|(_, beginning)| beginning.get() > 0),
            "not yet",
        )
    })
    .await;
    let moment = write(4).await;
    write(5).await;
    cluster.compact().await;
    for node in ["journal-1", "journal-2", "journal-3"] {
        cluster.wipe_and_replace(node).await;
    }
    let file = cluster.dir.join("moment.rdb");
    succeeded(restore(&cluster, "--to-offset", &moment, &file).await);
    assert_eq!(summary(&file).keys, 3);
    cluster.down().await;
}

#[tokio::test]
async fn an_idle_journal_keeps_no_more_than_its_retention() {
    let options = Options::default().replicas(0).no_sync_delay();
    let options = options.flags("journal", "--retain-seconds=2 --compact-at-bytes=1GiB");
    let mut cluster = DevCluster::start(options.flags("master", "--repl-ping-replica-period 1")).await;
    let started = cluster.describe(SOON).await.position.tail;
    eventually("a trim of the idle log", Duration::from_secs(20), || async {
        let beginning = cluster.describe(SOON).await.beginning;
        ensure(beginning > started, beginning)
    })
    .await;
    cluster.down().await;
}

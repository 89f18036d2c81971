//! Tests H7 with real processes: a corrupt record on one node's disk is never served, and is read from another node instead.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, TokenWriters, assert_contains, assert_equal, contains, ensure, eventually, exec,
    find_on_node, flip_bit, read_journal_bytes, succeeded, try_connect, wait_equal, wait_for_log_with_all,
    wait_until_confirmed,
};

use std::path::{Path, PathBuf};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);
/// The number of values written, of 10 KB each.
const VALUES: usize = 150;

/// Returns value `n`, a text that appears nowhere else.
fn value(n: usize) -> Vec<u8> {
    let word = format!("[value {n:04}]");
    word.as_bytes().iter().copied().cycle().take(10 << 10).collect()
}

async fn write_values(proxy: &mut MultiplexedConnection) {
    for n in 0..VALUES {
        exec(proxy, ("SET", format!("v:{n}"), value(n))).await;
    }
}

/// Finds value `n` on the disk of `node`. Returns the file and a position in the middle of the value.
fn place_of(cluster: &DevCluster, node: &str, n: usize) -> (PathBuf, u64) {
    // The first bytes are unique, so they are enough for the search.
    let (path, at) = find_on_node(cluster, node, &value(n)[..64]);
    (path, at + 5000)
}

#[tokio::test]
async fn h07_a_record_that_rots_on_one_disk_is_read_from_another() {
    // With a tiny cache, almost all reads go to the disk.
    let options = Options::default().arg("journal", "--cache-bytes=65536");
    let mut cluster = DevCluster::start(options).await;
    write_values(&mut cluster.connect("proxy-1").await).await;
    let mut master = cluster.connect("master-1").await;
    let mut replica = cluster.connect("replica-1").await;
    wait_equal(&mut master, &mut replica).await;
    let before = read_journal_bytes(&cluster.journal()).await;
    // Corrupt a different record on each node, so that every reader must switch nodes.
    for (node, n) in [("journal-1", 20), ("journal-2", 50), ("journal-3", 80)] {
        let (path, at) = place_of(&cluster, node, n);
        flip_bit(&path, at);
    }

    let after = read_journal_bytes(&cluster.journal()).await;
    assert!(after.starts_with(&before), "the journal serves something else");
    let fresh = cluster.rebuild_new_server().await;
    assert_equal(&mut master, &mut fresh.connect().await).await;
    // A replica that lost its data receives the journal from the beginning, so its replay also reaches the corrupt records.
    cluster.dev("stop", "replica-1").await;
    let dump = cluster.dir.join("replica-1/dump.rdb");
    if dump.exists() {
        std::fs::remove_file(&dump).expect("a file");
    }
    cluster.dev("start", "replica-1").await;
    let mut replica = eventually("the replica", SOON, || try_connect(cluster.port("replica-1"))).await;
    wait_equal(&mut master, &mut replica).await;
    let has_logged_damage = |node: &str| cluster.log(node).contains("stored data is damaged");
    assert!(
        ["journal-1", "journal-2", "journal-3"]
            .into_iter()
            .any(has_logged_damage),
        "nobody read what rotted"
    );
    cluster.down().await;
}

fn byte_at(path: &Path, at: u64) -> u8 {
    std::fs::read(path).unwrap()[at as usize]
}

/// Waits until a quorum confirms the node's tail.
async fn wait_until_node_confirms(cluster: &DevCluster, address: &str) {
    wait_until_confirmed(&cluster.journal(), address, Duration::from_secs(20)).await;
}

#[tokio::test]
async fn h07_a_node_repairs_damage_that_raft_finds_while_it_starts() {
    let mut cluster = DevCluster::start(Options::default().arg("journal", "--editlog-bytes=256KiB")).await;
    write_values(&mut cluster.connect("proxy-1").await).await;
    let node = cluster.component("journal-1");
    wait_until_node_confirms(&cluster, &node.address).await;
    // A starting node does not scan an editlog whose summary is stored. Raft reads the editlog, because no checkpoint covers it.
    let (path, at) = place_of(&cluster, &node.name, 30);
    let modified = |path: &Path| std::fs::metadata(path).unwrap().modified().unwrap();
    let later_editlog = place_of(&cluster, &node.name, 60).0;
    eventually("the stored summary", SOON, || {
        let is_stored = modified(&path.with_file_name("metadata/db")) > modified(&later_editlog);
        std::future::ready(ensure(is_stored, "the metadata store is older"))
    })
    .await;
    flip_bit(&path, at);
    cluster.kill_all(&[&node.name]).await;
    wait_for_log_with_all(&["repaired the damaged log"], SOON, || cluster.log(&node.name)).await;
    wait_until_node_confirms(&cluster, &node.address).await;
    let log = cluster.log(&node.name);
    assert_eq!(
        log.matches("redoubt dev up starts").count(),
        2,
        "the node has exited: {log}"
    );
    cluster.down().await;
}

#[tokio::test]
async fn h07_nodes_that_rotted_in_different_places_heal_each_other_without_a_leader() {
    let mut cluster = DevCluster::start(Options::default()).await;
    let mut proxy = cluster.connect("proxy-1").await;
    write_values(&mut proxy).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 2, "h07");
    tokens.wait_for_progress(50, SOON).await;
    let leader = cluster.leader().await;
    let mut nodes = cluster.components_of_kind("journal");
    nodes.sort_by_key(|n| n.name != leader);
    for node in &nodes {
        cluster.dev("stop", &node.name).await;
    }
    // The former leader stays down, so the other two must repair each other.
    let dir = cluster.dir.to_string_lossy().into_owned();
    let mut rotten = Vec::new();
    for (node, n) in nodes[1..].iter().zip([30, 60]) {
        let (path, at) = place_of(&cluster, &node.name, n);
        flip_bit(&path, at);
        let byte = byte_at(&path, at);
        rotten.push((path, at, byte));
        cluster
            .redoubt(&["dev", "start", &node.name, "--dir", &dir])
            .await;
    }
    for node in &nodes[1..] {
        wait_until_node_confirms(&cluster, &node.address).await;
        let log = cluster.log(&node.name);
        for message in [
            "is damaged at byte",
            "a crash did not cause this",
            "does not vote or serve",
            "repaired the damaged log",
        ] {
            assert!(log.contains(message), "{message:?} is missing in {log}");
        }
    }
    for (path, at, byte) in rotten {
        assert_eq!(byte_at(&path, at), byte, "a byte of a segment was written twice");
        assert!(path.with_file_name("patch-0000000001").exists());
    }
    tokens.wait_for_progress(50, Duration::from_secs(20)).await;
    cluster.dev("start", &nodes[0].name).await;
    wait_until_node_confirms(&cluster, &nodes[0].address).await;
    // The journal serves the repaired records like all others.
    let all = read_journal_bytes(&cluster.journal()).await;
    for n in [30, 60] {
        let value = value(n);
        assert!(contains(&all, &value), "value {n} is missing");
    }
    cluster.assert_nothing_lost(&tokens.stop().await).await;
    cluster.down().await;
}

#[tokio::test]
async fn verify_distinguishes_intact_damaged_and_unchecked_directories() {
    let mut cluster = DevCluster::start(Options::default()).await;
    write_values(&mut cluster.connect("proxy-1").await).await;
    let node = cluster.components_of_kind("journal").remove(0);
    let data = cluster.dir.join(&node.name).join("data");
    let path = data.to_string_lossy().into_owned();
    let verify = async |path: &str| cluster.redoubt(&["verify", path]).await;
    let (code, _, err) = verify(&path).await;
    assert!(
        code == 2 && err.contains("is in use"),
        "a running node's: {code} {err}"
    );
    let (code, _, err) = verify("/proc/self/fdinfo").await;
    assert!(
        code == 2 && err.contains("not a data directory"),
        "another directory: {code} {err}"
    );
    cluster.dev("stop", &node.name).await;
    let described = cluster.journal().describe(SOON).await;
    let tail = described.expect("a description").position.tail;
    let (code, out, err) = verify(&path).await;
    assert!(code == 0 && out.contains("whole"), "{code} {out}{err}");
    assert!(out.contains("journal up to offset"), "{out}");
    let (code, out, _) = cluster.redoubt(&["verify", &path, "--output", "json"]).await;
    let report: serde_json::Value = serde_json::from_str(&out).expect("JSON");
    assert_eq!((code, &report["whole"]), (0, &serde_json::Value::Bool(true)));
    assert!(report["tail"].as_u64().expect("a tail") <= tail.get(), "{out}");

    let (editlog, at) = place_of(&cluster, &node.name, 30);
    flip_bit(&editlog, at);
    let vote = data.join("vote");
    flip_bit(&vote, 100);
    let rotten = std::fs::read(&editlog).unwrap();
    let (code, out, err) = verify(&path).await;
    assert!(code == 1 && err.contains("damaged in 2 places"), "{code} {err}");
    assert_contains(&out, &["copies in vote is damaged", "is damaged at byte"]);
    assert!(
        std::fs::read(&editlog).unwrap() == rotten,
        "verify changed something"
    );
    // The next start repairs both files.
    cluster.dev("start", &node.name).await;
    wait_until_node_confirms(&cluster, &node.address).await;
    cluster.dev("stop", &node.name).await;
    succeeded(verify(&path).await);
    cluster.down().await;
}

#[tokio::test]
async fn h07_rot_is_found_and_repaired_while_the_cluster_serves() {
    let options = Options::default().arg("journal", "--scrub-every=1");
    let mut cluster = DevCluster::start(options).await;
    write_values(&mut cluster.connect("proxy-1").await).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 2, "h07");
    tokens.wait_for_progress(50, SOON).await;
    // Corrupt the leader and a follower at the same time, in different places.
    let leader = cluster.leader().await;
    let mut nodes = cluster.components_of_kind("journal");
    nodes.sort_by_key(|n| n.name != leader);
    for (node, n) in nodes.iter().zip([30, 60]) {
        let (path, at) = place_of(&cluster, &node.name, n);
        flip_bit(&path, at);
    }
    for node in &nodes[..2] {
        wait_for_log_with_all(
            &["to repair a damaged file", "repaired the damaged log"],
            Duration::from_secs(30),
            || cluster.log(&node.name),
        )
        .await;
        wait_until_node_confirms(&cluster, &node.address).await;
        assert_eq!(
            cluster.component(&node.name).pid,
            node.pid,
            "it was started again"
        );
    }
    assert!(cluster.log(&leader).contains("handing the leadership over"));
    tokens.wait_for_progress(50, Duration::from_secs(20)).await;
    let outcome = tokens.stop().await;
    cluster.assert_nothing_lost(&outcome).await;
    for node in &nodes[..2] {
        cluster.dev("stop", &node.name).await;
        let path = cluster.dir.join(&node.name).join("data");
        succeeded(cluster.redoubt(&["verify", &path.to_string_lossy()]).await);
    }
    cluster.down().await;
}

#[tokio::test]
async fn verify_makes_every_running_node_read_all_its_data() {
    let mut cluster = DevCluster::start(Options::default()).await;
    write_values(&mut cluster.connect("proxy-1").await).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 2, "verify");
    let endpoints = cluster.endpoints().join(",");
    let verify = async || {
        let args = ["verify", "--endpoints", &endpoints, "--output", "json"];
        let (code, out, err) = cluster.redoubt(&args).await;
        let report: serde_json::Value = serde_json::from_str(&out).unwrap_or_default();
        (code, report, err)
    };
    let (code, report, err) = verify().await;
    assert_eq!(
        (code, report["whole"].as_bool()),
        (0, Some(true)),
        "{report} {err}"
    );
    for node in report["nodes"].as_array().unwrap() {
        assert_eq!(node["chain"], report["chain"], "{report}");
        assert!(
            node["bytes"].as_u64() > Some(VALUES as u64 * (10 << 10)),
            "{report}"
        );
    }

    // `verify` reports the corruption, the node repairs it, and `verify` then passes again.
    let node = cluster.components_of_kind("journal").remove(0);
    let (path, at) = place_of(&cluster, &node.name, 30);
    flip_bit(&path, at);
    let (code, report, err) = verify().await;
    assert_eq!(code, 1, "{report} {err}");
    assert!(err.contains(&node.address), "{err}");
    let damage = report["nodes"][0]["damage"].to_string();
    assert!(damage.contains("editlog-"), "{report}");
    eventually("a whole cluster", Duration::from_secs(30), || async {
        match verify().await {
            (0, ..) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    let (_, out, _) = cluster
        .redoubt(&["status", "--endpoints", &endpoints, "--output", "json"])
        .await;
    let status: serde_json::Value = serde_json::from_str(&out).expect("JSON");
    let disk = &status["nodes"][0]["disk"];
    assert_eq!(
        (&disk["condition"], &disk["ranges_repaired"]),
        (&"well".into(), &1.into()),
        "{out}"
    );

    // A stopped node can't be checked.
    cluster.dev("stop", &node.name).await;
    let (code, report, err) = verify().await;
    assert_eq!(code, 2, "{report} {err}");
    cluster.assert_nothing_lost(&tokens.stop().await).await;
    cluster.down().await;
}

//! Tests bases on three real nodes through the real client: upload, read and commit.
//!
//! A base is committed only if its manifest matches the log and a majority of the nodes hold it. The other nodes then fetch the base.

mod trim;

use crate::cluster::writer::within;
use crate::cluster::{REPLID, RUN_ID, RunningNode, SOON, Trio, append, outcome, send};
use bytes::Bytes;
use redoubt_client::{Chunks, Client, ClientConfig, ClientError, Description, Reason, WriterError};
use redoubt_env::Env;
use redoubt_test_server::{ensure, eventually};
use redoubt_types::limits::BASE_CHUNK_BYTES;
use redoubt_types::{Base, BaseChecksum, BaseName, Chain, Db, JournalName, Offset, WallTime};
use std::path::PathBuf;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(60);
const SELECT: &[u8] = b"*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n";
const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";

fn client(trio: &Trio) -> Client {
    let config = ClientConfig {
        endpoints: trio.nodes.iter().map(|n| n.address.clone()).collect(),
        journal: JournalName::default(),
        cluster: None,
    };
    Client::new(Env::real(), config)
}

/// Returns bytes that stand in for an RDB file. A node does not parse them.
fn rdb(seed: u8) -> Vec<u8> {
    (0..BASE_CHUNK_BYTES * 5 / 2)
        .map(|i| (i / 999) as u8 ^ seed)
        .collect()
}

fn chunks_of(bytes: &[u8], from: u64) -> Chunks {
    let all = bytes[from as usize..].chunks(BASE_CHUNK_BYTES);
    let (tx, rx) = tokio::sync::mpsc::channel(100);
    for chunk in all {
        tx.try_send(Ok(Bytes::copy_from_slice(chunk))).unwrap();
    }
    rx
}

/// Appends a SELECT and `sets` SETs, with `per_entry` commands in each entry. Returns the leader and the stream.
async fn write(trio: &mut Trio, sets: usize, per_entry: usize) -> (usize, Vec<u8>) {
    let (leader, grant) = trio.acquire(7).await;
    let (mut stream, mut requests) = (Vec::new(), Vec::new());
    let transactions: Vec<&[u8]> = std::iter::once(SELECT).chain((0..sets).map(|_| SET)).collect();
    for entry in transactions.chunks(per_entry) {
        let payload = entry.concat();
        let chain = Chain::EMPTY.extend(&stream);
        requests.push(append(grant.epoch, REPLID, stream.len() as u64, chain, &payload));
        stream.extend_from_slice(&payload);
    }
    let responses = send(&trio.nodes[leader], requests).await;
    assert!(responses.iter().all(|a| outcome(a).is_ok()), "{responses:?}");
    // A node counts for a base only when it has applied the base's offset.
    trio.assert_all_serve(&stream).await;
    (leader, stream)
}

/// Returns the base after the first `transactions` transactions of the stream.
fn base(stream: &[u8], transactions: usize, rdb: &[u8]) -> Base {
    let at = SELECT.len() + (transactions - 1) * SET.len();
    Base {
        name: BaseName {
            at: Offset::new(at as u64),
            checksum: BaseChecksum::default().extend(rdb).get(),
        },
        replid: REPLID.parse().unwrap(),
        chain: Chain::EMPTY.extend(&stream[..at]),
        groups: transactions as u64,
        db: Db::new(3),
        captured: WallTime::from_ms(1),
        bytes: rdb.len() as u64,
        rdb_version: 11,
        server: "redis 7.2.4".into(),
        keys: 1,
        digest: 2,
    }
}

async fn put(client: &Client, node: &RunningNode, base: &Base, bytes: &[u8]) -> Result<(), ClientError> {
    client
        .put_base(&node.address, base, |from| chunks_of(bytes, from))
        .await
}

async fn put_all(client: &Client, trio: &Trio, base: &Base, bytes: &[u8]) {
    for node in &trio.nodes {
        put(client, node, base, bytes).await.unwrap();
    }
}

async fn describe(client: &Client, node: &RunningNode) -> Description {
    client.describe_node(&node.address, false).await.unwrap()
}

async fn read(client: &Client, base: &Base) -> Result<Vec<u8>, ClientError> {
    let mut reader = client.read_base(base, 0, DEADLINE);
    let mut all = Vec::new();
    while let Some(chunk) = reader.next().await? {
        all.extend_from_slice(&chunk);
    }
    Ok(all)
}

/// Waits until every node holds `base` as the journal's current base.
async fn wait_until_all_hold(client: &Client, trio: &Trio, base: &Base) {
    for node in &trio.nodes {
        let holds = || async {
            let d = describe(client, node).await;
            ensure(d.base.as_ref() == Some(base) && d.holds_base, format!("{d:?}"))
        };
        eventually("a copy of the base", SOON, holds).await;
    }
}

fn assert_bad_base(result: Result<(), WriterError>, why: &str) {
    match result {
        Err(WriterError::Refused {
            reason: Reason::BadBase,
            message,
            ..
        }) if message.contains(why) => {}
        other => panic!("{why}: {other:?}"),
    }
}

#[tokio::test]
async fn a_majority_commits_a_base_and_the_third_node_fetches_it() {
    let mut trio = Trio::start().await;
    let (leader, stream) = write(&mut trio, 50, 7).await;
    let (client, bytes) = (client(&trio), rdb(1));
    // The first base lies in the middle of an entry.
    let first = base(&stream, 10, &bytes);
    put(&client, &trio.nodes[leader], &first, &bytes).await.unwrap();
    put(&client, &trio.nodes[(leader + 1) % 3], &first, &bytes)
        .await
        .unwrap();
    client.commit_base(&first, None, DEADLINE).await.unwrap();
    client
        .commit_base(&first, None, DEADLINE)
        .await
        .expect("the success that it was");
    wait_until_all_hold(&client, &trio, &first).await;
    assert_eq!(read(&client, &first).await.unwrap(), bytes);
    // The second base lies at the tail, and replaces the first.
    let newer = rdb(2);
    let second = base(&stream, 51, &newer);
    for node in &trio.nodes {
        put(&client, node, &second, &newer).await.unwrap();
        put(&client, node, &second, &newer).await.expect("held already");
    }
    client
        .commit_base(&second, Some(first.name), DEADLINE)
        .await
        .unwrap();
    wait_until_all_hold(&client, &trio, &second).await;
    assert_eq!(read(&client, &second).await.unwrap(), newer);
    // Each node still has the base after a restart.
    trio.restart_each().await;
    wait_until_all_hold(&client, &trio, &second).await;
}

#[tokio::test]
async fn h19_a_commit_needs_a_true_manifest_and_a_majority() {
    let mut trio = Trio::start().await;
    let (leader, stream) = write(&mut trio, 20, 4).await;
    let (client, bytes) = (client(&trio), rdb(1));
    let good = base(&stream, 10, &bytes);
    let commit = async |base: &Base, previous| {
        put_all(&client, &trio, base, &bytes).await;
        let result = client.commit_base(base, previous, DEADLINE).await;
        assert_eq!(describe(&client, &trio.nodes[leader]).await.base, None);
        // The nodes keep the uploaded base, although the commit was refused.
        for dir in &trio.dirs {
            let path = dir.path().join("bases");
            assert!(std::fs::read_dir(path).unwrap().count() > 0);
        }
        result
    };
    let changed = |change: &dyn Fn(&mut Base)| {
        let mut base = good.clone();
        change(&mut base);
        base
    };
    let (in_a_transaction, past_the_tail) = (good.at().get() + 3, stream.len() as u64 + 1);
    let other_replid = RUN_ID.parse().unwrap();
    let false_manifests = [
        ("but the log has", changed(&|b| b.chain = Chain::from_u64(5))),
        ("but the log has", changed(&|b| b.groups = 11)),
        ("but the log has", changed(&|b| b.db = Db::new(0))),
        (
            "does not occur in this journal's history",
            changed(&|b| b.replid = other_replid),
        ),
        (
            "inside a transaction",
            changed(&|b| b.name.at = Offset::new(in_a_transaction)),
        ),
        ("tail is", changed(&|b| b.name.at = Offset::new(past_the_tail))),
    ];
    for (n, (why, mut false_manifest)) in false_manifests.into_iter().enumerate() {
        // Each manifest gets its own RDB and number of keys, so that the bases differ. The nodes keep every uploaded base, and would refuse
        // a second manifest for the same RDB and offset.
        let mut other = bytes.clone();
        other[n] ^= 0xff;
        false_manifest.keys = n as u64;
        false_manifest.name.checksum = BaseChecksum::default().extend(&other).get();
        put_all(&client, &trio, &false_manifest, &other).await;
        assert_bad_base(client.commit_base(&false_manifest, None, DEADLINE).await, why);
    }
    // The base names a predecessor that is not the current base.
    let previous = BaseName {
        at: Offset::new(1),
        checksum: 2,
    };
    assert_bad_base(commit(&good, Some(previous)).await, "it was made from");
    // Only the leader holds this base.
    let newer = rdb(9);
    let leader_only = base(&stream, 12, &newer);
    put(&client, &trio.nodes[leader], &leader_only, &newer)
        .await
        .unwrap();
    assert_bad_base(
        client.commit_base(&leader_only, None, DEADLINE).await,
        "no majority",
    );
    assert_eq!(describe(&client, &trio.nodes[leader]).await.base, None);
    client.commit_base(&good, None, DEADLINE).await.unwrap();
    // This imitates two concurrent compactions that both began when the journal had no base. The first has just committed its base, so the
    // commit of the second is refused.
    let other = (leader + 1) % 3;
    put(&client, &trio.nodes[other], &leader_only, &newer)
        .await
        .unwrap();
    assert_bad_base(
        client.commit_base(&leader_only, None, DEADLINE).await,
        "it was made from base none",
    );
}

#[tokio::test]
async fn a_corrupt_upload_is_refused_and_an_interrupted_upload_resumes() {
    let mut trio = Trio::start().await;
    let (leader, stream) = write(&mut trio, 20, 4).await;
    let (client, bytes) = (client(&trio), rdb(1));
    let good = base(&stream, 10, &bytes);
    let node = &trio.nodes[leader];
    let mut damaged = bytes.clone();
    damaged[77] ^= 1;
    match put(&client, node, &good, &damaged).await {
        Err(ClientError::Refused {
            reason: Reason::BadBase,
            message,
        }) => {
            assert!(message.contains("has the wrong checksum"), "{message}");
        }
        other => panic!("{other:?}"),
    }
    // The transfer is cut short, because the sender runs out of bytes.
    let cut = client.put_base(&node.address, &good, |from| {
        chunks_of(&bytes[..BASE_CHUNK_BYTES + 9], from)
    });
    let has_first_chunk = || {
        let files = std::fs::read_dir(trio.dirs[leader].path().join("bases")).unwrap();
        let mut contents = files.flat_map(|file| std::fs::read(file?.path()));
        contents.any(|content| content.starts_with(&bytes[..BASE_CHUNK_BYTES]))
    };
    let stored = eventually("the first chunk", SOON, || async {
        ensure(has_first_chunk(), "no file has it")
    });
    tokio::select! {
        biased;
        result = cut => assert!(result.is_err()),
        () = stored => {}
    }
    let requested_offset = std::sync::Mutex::new(None);
    let resume = || async {
        let open = |from| {
            *requested_offset.lock().unwrap() = Some(from);
            chunks_of(&bytes, from)
        };
        match client.put_base(&node.address, &good, open).await {
            // The node has not yet noticed that the first sender is gone.
            Err(ClientError::Refused {
                reason: Reason::NotReady,
                message,
            }) => Err(message),
            result => Ok(result),
        }
    };
    eventually("the second upload", SOON, resume).await.unwrap();
    assert_eq!(*requested_offset.lock().unwrap(), Some(BASE_CHUNK_BYTES as u64));
    let mut reader = client.read_base(&good, bytes.len() as u64 - 5, DEADLINE);
    assert_eq!(reader.next().await.unwrap().unwrap(), bytes[bytes.len() - 5..]);
    assert_eq!(reader.next().await.unwrap(), None);
}

/// Returns the path of the RDB file of node `i`'s only base.
fn rdb_file(trio: &Trio, i: usize) -> PathBuf {
    let files = std::fs::read_dir(trio.dirs[i].path().join("bases")).unwrap();
    let mut files = files.map(|e| e.unwrap().path());
    files.find(|p| p.extension().is_some_and(|e| e == "rdb")).unwrap()
}

/// Every copy is damaged, each in a different chunk. No node may delete its copy while another node needs the intact chunks.
#[tokio::test]
async fn nodes_repair_a_base_whose_copies_are_all_damaged() {
    let mut trio = Trio::start().await;
    let (_, stream) = write(&mut trio, 20, 4).await;
    let (client, bytes) = (client(&trio), rdb(1));
    let good = base(&stream, 10, &bytes);
    put_all(&client, &trio, &good, &bytes).await;
    client.commit_base(&good, None, DEADLINE).await.unwrap();
    for i in 0..trio.nodes.len() {
        let file = rdb_file(&trio, i);
        let mut content = std::fs::read(&file).unwrap();
        content[i * BASE_CHUNK_BYTES + 3] ^= 1;
        std::fs::write(&file, content).unwrap();
    }
    for _ in 0..4 {
        assert_eq!(read(&client, &good).await.unwrap(), bytes);
    }
    // The periodic scrub finds the damage in the chunks that no reader has read.
    for i in 0..trio.nodes.len() {
        let is_repaired = || async {
            ensure(
                std::fs::read(rdb_file(&trio, i)).unwrap() == bytes,
                format!("n{i} is damaged"),
            )
        };
        eventually("the repair", SOON, is_repaired).await;
    }
    wait_until_all_hold(&client, &trio, &good).await;
    let status = client.status().await;
    let compaction = status
        .iter()
        .find_map(|(_, s)| s.as_ref().ok()?.compaction.clone());
    let bytes_since_base = stream.len() as u64 - good.at().get();
    assert_eq!(
        compaction.expect("the leader knows").bytes_since_base,
        bytes_since_base
    );
}

#[cfg(feature = "planted-bugs")]
#[test]
fn h19_planted_bugs_are_caught() {
    for (test, bug) in [
        (
            "bases::trim::h19_a_node_trims_nothing_below_a_base_that_it_does_not_hold",
            "h19_trims_without_the_base",
        ),
        (
            "h19_a_commit_needs_a_true_manifest_and_a_majority",
            "h19_any_base",
        ),
        (
            "h19_a_commit_needs_a_true_manifest_and_a_majority",
            "h19_base_of_one",
        ),
    ] {
        redoubt_env::planted::assert_catches(test, bug);
    }
}

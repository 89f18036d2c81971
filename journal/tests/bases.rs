//! Tests bases on three real nodes through the real client: upload, read and commit.
//!
//! A base is committed only if its manifest matches the log and a majority of the nodes hold it. The other nodes then fetch the base.

use crate::cluster;
use crate::cluster::writer::within;
use crate::cluster::{REPLID, RUN_ID, RunningNode, Trio, append, outcome, send};
use bytes::Bytes;
use redoubt_client::{Chunks, Client, ClientConfig, ClientError, Description, Reason, WriterError};
use redoubt_env::Env;
use redoubt_journal::base::Retention;
use redoubt_types::limits::BASE_CHUNK_BYTES;
use redoubt_types::{Base, BaseChecksum, BaseName, Chain, Db, JournalName, Offset, WallTime};
use std::path::PathBuf;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(10);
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
        for attempt in 0.. {
            let d = describe(client, node).await;
            if d.base.as_ref() == Some(base) && d.holds_base {
                break;
            }
            assert!(attempt < 400, "{} never held the base: {d:?}", node.address);
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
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
        for i in 0..3 {
            let path = trio.dirs[i].path().join("bases");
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
        ("there is", changed(&|b| b.chain = Chain::from_u64(5))),
        ("there is", changed(&|b| b.groups = 11)),
        ("there is", changed(&|b| b.db = Db::new(0))),
        ("is not of this history", changed(&|b| b.replid = other_replid)),
        (
            "cut in two",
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
        "it was made from none",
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
            assert!(message.contains("its checksum is"), "{message}");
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
    let stored = within("the first chunk", async {
        while !has_first_chunk() {
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    });
    tokio::select! {
        biased;
        result = cut => assert!(result.is_err()),
        result = stored => result.unwrap(),
    }
    let requested_offset = std::sync::Mutex::new(None);
    for _ in 0..100 {
        let open = |from| {
            *requested_offset.lock().unwrap() = Some(from);
            chunks_of(&bytes, from)
        };
        match client.put_base(&node.address, &good, open).await {
            Ok(()) => break,
            // The node has not yet noticed that the first sender is gone.
            Err(ClientError::Refused {
                reason: Reason::NotReady,
                ..
            }) => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Err(other) => panic!("{other}"),
        }
    }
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
        for attempt in 0.. {
            if std::fs::read(rdb_file(&trio, i)).unwrap() == bytes {
                break;
            }
            assert!(attempt < 400, "the copy of node {i} stays damaged");
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    }
    wait_until_all_hold(&client, &trio, &good).await;
    let status = client.status().await;
    let compaction = status.iter().find_map(|(_, s)| s.as_ref().ok()?.fold.clone());
    let bytes_since_base = stream.len() as u64 - good.at().get();
    assert_eq!(
        compaction.expect("the leader knows").bytes_since_base,
        bytes_since_base
    );
}

/// A retention that keeps no history for restores.
const NO_RETENTION: Retention = Retention {
    age: Duration::ZERO,
    bytes: 0,
};
/// More than half of an editlog, so that each entry of this size needs its own editlog.
const LARGE_BYTES: usize = 700 * 1024;

/// Appends `count` large transactions after `stream`. Returns the leader.
async fn write_large(trio: &mut Trio, stream: &mut Vec<u8>, count: usize) -> usize {
    let (leader, grant) = trio.acquire(7).await;
    for _ in 0..count {
        let value = vec![b'x'; LARGE_BYTES];
        let mut payload = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${LARGE_BYTES}\r\n").into_bytes();
        payload.extend_from_slice(&value);
        payload.extend_from_slice(b"\r\n");
        let chain = Chain::EMPTY.extend(stream);
        let request = append(grant.epoch, REPLID, stream.len() as u64, chain, &payload);
        let responses = send(&trio.nodes[leader], vec![request]).await;
        assert!(responses.iter().all(|a| outcome(a).is_ok()), "{responses:?}");
        stream.extend_from_slice(&payload);
    }
    leader
}

/// Returns the base at the end of `stream`, which has `transactions` transactions.
fn base_at_end(stream: &[u8], transactions: usize, rdb: &[u8]) -> Base {
    Base {
        name: BaseName {
            at: Offset::new(stream.len() as u64),
            checksum: BaseChecksum::default().extend(rdb).get(),
        },
        groups: transactions as u64,
        db: Db::new(0),
        chain: Chain::EMPTY.extend(stream),
        ..base(SELECT, 1, rdb)
    }
}

async fn beginning(client: &Client, node: &RunningNode) -> u64 {
    describe(client, node).await.beginning.get()
}

/// Waits until the node has trimmed its log. Returns the new beginning.
async fn wait_for_trim(client: &Client, node: &RunningNode) -> u64 {
    for _ in 0..400 {
        let at = beginning(client, node).await;
        if at > 0 {
            return at;
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    panic!("{} trimmed nothing", node.address);
}

fn log_bytes(trio: &Trio, i: usize) -> u64 {
    let all = std::fs::read_dir(trio.dirs[i].path()).unwrap();
    let editlogs = all
        .map(|e| e.unwrap())
        .filter(|e| e.file_name().to_string_lossy().starts_with("editlog"));
    // A trim may remove a file after it is listed.
    editlogs.flat_map(|e| e.metadata()).map(|file| file.len()).sum()
}

/// Asserts that every node serves the stream after the base, and refuses offsets before its beginning.
async fn assert_serves_after_base(trio: &Trio, client: &Client, at: u64, stream: &[u8]) {
    for node in &trio.nodes {
        let rest = cluster::bytes(&cluster::tail(node, at).await);
        // The entry that holds the first byte is sent whole.
        assert!(
            stream.ends_with(&rest) && rest.len() as u64 >= stream.len() as u64 - at,
            "{}",
            node.address
        );
        let events = cluster::tail(node, 0).await;
        let refused = match events.first().and_then(|e| e.event.as_ref()) {
            Some(redoubt_proto::v1::tail_response::Event::Refused(r)) => r.reason(),
            other => panic!("{other:?}"),
        };
        assert_eq!(refused, redoubt_proto::v1::Reason::BeforeBeginning);
        assert!(beginning(client, node).await <= at);
    }
}

#[tokio::test]
async fn nodes_trim_below_a_base_and_keep_the_rest_across_restarts() {
    let mut trio = Trio::start_with(NO_RETENTION).await;
    let mut stream = Vec::new();
    write_large(&mut trio, &mut stream, 8).await;
    let (client, bytes) = (client(&trio), rdb(1));
    let first = base_at_end(&stream, 8, &bytes);
    let at = first.at().get();
    write_large(&mut trio, &mut stream, 2).await;
    put_all(&client, &trio, &first, &bytes).await;
    client.commit_base(&first, None, DEADLINE).await.unwrap();
    for i in 0..3 {
        let begins = wait_for_trim(&client, &trio.nodes[i]).await;
        assert!(
            begins <= at && begins > at - 2 * LARGE_BYTES as u64,
            "{begins} of {at}"
        );
    }
    assert_serves_after_base(&trio, &client, at, &stream).await;
    for attempt in 0.. {
        // Before the trim, ten large entries took ten editlogs.
        let left: Vec<_> = (0..3).map(|i| log_bytes(&trio, i)).collect();
        if left.iter().all(|bytes| *bytes <= 6 << 20) {
            break;
        }
        assert!(attempt < 400, "{left:?} bytes of editlogs are left");
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    trio.restart_each().await;
    assert_serves_after_base(&trio, &client, at, &stream).await;
    write_large(&mut trio, &mut stream, 3).await;
    assert_serves_after_base(&trio, &client, at, &stream).await;
    // The next base trims the log again.
    let newer = rdb(3);
    let second = base_at_end(&stream, 13, &newer);
    put_all(&client, &trio, &second, &newer).await;
    client
        .commit_base(&second, Some(first.name), DEADLINE)
        .await
        .unwrap();
    wait_until_all_hold(&client, &trio, &second).await;
    for i in 0..3 {
        for attempt in 0.. {
            let files: Vec<_> = std::fs::read_dir(trio.dirs[i].path().join("bases"))
                .unwrap()
                .collect();
            if beginning(&client, &trio.nodes[i]).await > at && files.len() == 2 {
                break;
            }
            assert!(attempt < 400, "n{i} keeps {files:?}");
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    }
}

#[tokio::test]
async fn h04_a_log_is_trimmed_although_every_file_begins_inside_a_transaction() {
    let mut trio = Trio::start_with(NO_RETENTION).await;
    let (leader, grant) = trio.acquire(7).await;
    let value = "x".repeat(3 * LARGE_BYTES);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len()).into_bytes();
    // The first and last fragments of a transaction are small, and fit into the current editlog file. Only the large fragments between them
    // need a new file. So each new file begins in the middle of a transaction.
    let fragments = || std::iter::once(&set[..20]).chain(set[20..].chunks(LARGE_BYTES));
    let (mut stream, mut requests) = (Vec::new(), Vec::new());
    // The fourth transaction stays unfinished, as on a full disk.
    for fragment in (0..4).flat_map(|_| fragments()).take(19) {
        let chain = Chain::EMPTY.extend(&stream);
        requests.push(append(grant.epoch, REPLID, stream.len() as u64, chain, fragment));
        stream.extend_from_slice(fragment);
    }
    for request in requests {
        let responses = send(&trio.nodes[leader], vec![request]).await;
        assert!(responses.iter().all(|a| outcome(a).is_ok()), "{responses:?}");
    }
    let (client, bytes) = (client(&trio), rdb(1));
    let base = base_at_end(&stream[..3 * set.len()], 3, &bytes);
    put_all(&client, &trio, &base, &bytes).await;
    client.commit_base(&base, None, DEADLINE).await.unwrap();
    for node in &trio.nodes {
        assert_eq!(wait_for_trim(&client, node).await, base.at().get());
    }

    // The fragments after the trim point survive a restart, and the writer finishes their transaction.
    trio.restart_each().await;
    let mut appender = client.appender(redoubt_client::AppendStart {
        epoch: redoubt_types::Epoch::new(grant.epoch).unwrap(),
        replid: REPLID.parse().unwrap(),
        start: Offset::new(stream.len() as u64),
        chain: Chain::EMPTY.extend(&stream),
    });
    let last = fragments().last().unwrap();
    appender.push(Bytes::copy_from_slice(last), WallTime::from_ms(1));
    appender.next().await.unwrap();
    stream.extend_from_slice(last);
    assert_serves_after_base(&trio, &client, base.at().get(), &stream).await;
}

#[tokio::test]
async fn a_node_that_missed_a_trim_gets_the_state_and_the_base() {
    let mut trio = Trio::start_with(NO_RETENTION).await;
    let mut stream = Vec::new();
    let leader = write_large(&mut trio, &mut stream, 2).await;
    let stopped_node = (leader + 1) % 3;
    trio.nodes[stopped_node].stop().await;
    write_large(&mut trio, &mut stream, 6).await;
    let (client, bytes) = (client(&trio), rdb(1));
    let base = base_at_end(&stream, 8, &bytes);
    write_large(&mut trio, &mut stream, 2).await;
    for i in (0..3).filter(|i| *i != stopped_node) {
        put(&client, &trio.nodes[i], &base, &bytes).await.unwrap();
    }
    client.commit_base(&base, None, DEADLINE).await.unwrap();
    for i in (0..3).filter(|i| *i != stopped_node) {
        wait_for_trim(&client, &trio.nodes[i]).await;
    }
    trio.start_again(stopped_node).await;
    wait_until_all_hold(&client, &trio, &base).await;
    assert_serves_after_base(&trio, &client, base.at().get(), &stream).await;
    // The node also restarts from its own disk, and then forms a majority with one other node.
    trio.nodes[stopped_node].stop().await;
    trio.start_again(stopped_node).await;
    trio.nodes[leader].stop().await;
    write_large(&mut trio, &mut stream, 2).await;
    trio.start_again(leader).await;
    wait_until_all_hold(&client, &trio, &base).await;
    assert_serves_after_base(&trio, &client, base.at().get(), &stream).await;
}

#[tokio::test]
async fn h19_a_node_trims_nothing_below_a_base_that_it_does_not_hold() {
    let mut trio = Trio::start_with(NO_RETENTION).await;
    let mut stream = Vec::new();
    let leader = write_large(&mut trio, &mut stream, 6).await;
    let (client, bytes) = (client(&trio), rdb(1));
    let base = base_at_end(&stream, 6, &bytes);
    let stopped_node = (leader + 1) % 3;
    trio.assert_all_serve(&stream).await;
    trio.nodes[stopped_node].stop().await;
    for i in (0..3).filter(|i| *i != stopped_node) {
        put(&client, &trio.nodes[i], &base, &bytes).await.unwrap();
    }
    client.commit_base(&base, None, DEADLINE).await.unwrap();
    for i in (0..3).filter(|i| *i != stopped_node) {
        wait_for_trim(&client, &trio.nodes[i]).await;
    }
    // Both holders stop before they lose the base. Otherwise the first holder could fetch the base from the second.
    trio.stop_all().await;
    for i in (0..3).filter(|i| *i != stopped_node) {
        std::fs::remove_dir_all(trio.dirs[i].path().join("bases")).unwrap();
        trio.start_again(i).await;
    }
    trio.start_again(stopped_node).await;
    for attempt in 0.. {
        let d = describe(&client, &trio.nodes[stopped_node]).await;
        if d.base.is_some() {
            break;
        }
        assert!(attempt < 400, "it never learnt of the base");
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    // Wait long enough for the node to check its bases several times.
    for _ in 0..12 {
        tokio::time::sleep(Duration::from_millis(250)).await;
        let d = describe(&client, &trio.nodes[stopped_node]).await;
        assert_eq!((d.beginning, d.holds_base), (Offset::ZERO, false));
    }
    assert!(cluster::bytes(&cluster::tail(&trio.nodes[stopped_node], 0).await) == stream);
}

#[cfg(feature = "planted-bugs")]
#[test]
fn h19_planted_bugs_are_caught() {
    for (test, bug) in [
        (
            "h19_a_node_trims_nothing_below_a_base_that_it_does_not_hold",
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

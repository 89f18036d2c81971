//! Tests the operator's lease and state on real journal nodes.

use futures_util::{FutureExt, future::join_all};
use redoubt_client::{AppendStart, Client, Description};
use redoubt_env::Env;
use redoubt_store::{Change, Entries, JOURNAL, Lease, Reader, StoreError};
use redoubt_tests::{NodeSet, Server, ensure, eventually, query, redoubt, take_over_and_write};
use redoubt_types::{Base, BaseChecksum, BaseName, HolderId};
use rustix::process::Signal;
use std::time::{Duration, Instant};
use tokio::runtime::Builder;
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(500);
/// A lease that never runs out during a test.
const LONG: Duration = Duration::from_secs(600);
/// The nodes' flags: they use small editlogs and retain no history.
const FLAGS: &str = "--editlog-bytes 2MiB --reserve-bytes 4MiB --retain-seconds 0";

async fn try_acquire(nodes: &Client, duration: Duration) -> Result<Lease, StoreError> {
    let acquired = timeout(SOON, Lease::acquire(&Env::real(), nodes, "op-1", duration)).await;
    acquired.expect("the lease becomes free")
}

async fn acquire(nodes: &Client, duration: Duration) -> Lease {
    eventually("a lease", SOON, || try_acquire(nodes, duration)).await
}

async fn start() -> (NodeSet, Client, Reader) {
    let nodes = NodeSet::start(FLAGS).await;
    let client = nodes.client("default");
    let reader = Reader::new(&Env::real(), &client);
    (nodes, client, reader)
}

fn set(key: &str, value: &str) -> Change {
    (key.to_owned(), Some(value.to_owned()))
}

fn entries(pairs: &[(&str, &str)]) -> Entries {
    Entries::from_iter(pairs.iter().map(|&(key, value)| (key.into(), value.into())))
}

async fn describe(nodes: &NodeSet) -> Description {
    nodes.client(JOURNAL).describe(SOON).await.unwrap()
}

async fn first_base(nodes: &NodeSet) -> Base {
    eventually("a base", SOON, || async {
        describe(nodes).await.base.ok_or("none")
    })
    .await
}

async fn leader(nodes: &NodeSet) -> usize {
    eventually("a leader", SOON, || nodes.leaders()).await[JOURNAL].0
}

async fn delete(nodes: &NodeSet) {
    let listed = eventually("a listed journal", SOON, || nodes.listed_journal(0, JOURNAL)).await;
    let client = nodes.client(JOURNAL);
    let deleted = client.delete_journal(client.journal(), listed.number, SOON).await;
    deleted.unwrap();
    eventually("the deletion", SOON, || async {
        let listed = join_all((0..3).map(|node| nodes.listed_journal(node, JOURNAL))).await;
        ensure(listed.iter().all(Result::is_err), "it is listed")
    })
    .await;
}

#[tokio::test]
async fn only_the_lease_holder_acts_and_its_successor_finds_all_commits() {
    let (_nodes, client, mut reader) = start().await;
    assert!(reader.read(SOON).await.unwrap().is_empty());
    let first = acquire(&client, LONG).await;
    let second = tokio::spawn(async move { acquire(&client, LONG).await });

    let commits = (0..100).map(|n| first.commit(vec![set(&format!("task/{n}"), "new")]));
    assert!(join_all(commits).await.iter().all(Result::is_ok));
    // This commit is split into several fragments, and its caller drops the future before the commit completes.
    let large = "x".repeat(200_000);
    let commit = first.commit(vec![set("a/1", &large), set("a/2", "early")]);
    assert!(commit.now_or_never().is_none());
    let changes = vec![set("a/2", "late"), ("task/0".into(), None)];
    first.commit(changes).await.unwrap();
    assert!(first.entries("a/") == entries(&[("a/1", &large), ("a/2", "late")]));
    assert_eq!(first.entries("task/").len(), 99);
    assert!(*reader.read(SOON).await.unwrap() == first.entries(""));
    assert!(first.is_valid() && !second.is_finished());

    let released = Instant::now();
    first.release().await;
    assert!(!first.is_valid());
    assert_eq!(first.commit(vec![set("b", "")]).await, Err(first.lost().await));
    let second = second.await.unwrap();
    println!("takeover after a release: {:?}", released.elapsed());
    assert!(second.epoch() > first.epoch());
    assert!(second.entries("") == first.entries(""));
}

#[test]
fn a_paused_holder_is_fenced_only_if_another_took_over() {
    // The holder has its own runtime. Its tasks run only inside that runtime's `block_on`, so the holder is paused at all other times.
    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    let (nodes_runtime, holder) = (runtime(), runtime());
    let _entered = nodes_runtime.enter();
    let (nodes, client, mut reader) = nodes_runtime.block_on(start());
    let paused = holder.block_on(acquire(&nodes.client("default"), SHORT));
    std::thread::sleep(SHORT);
    assert!(!paused.is_valid());
    holder.block_on(async {
        eventually("a renewal", SOON, || async {
            paused.is_valid().then_some(()).ok_or("none")
        })
        .await;
        paused.commit(vec![set("master", "a1")]).await.unwrap();
    });

    let began = Instant::now();
    let next = nodes_runtime.block_on(acquire(&client, SHORT));
    println!("takeover of a lease of {SHORT:?}: {:?}", began.elapsed());
    assert!(!paused.is_valid());
    let late = holder.block_on(paused.commit(vec![set("master", "b1")]));
    assert!(matches!(late, Err(StoreError::Lost(_))), "{late:?}");
    assert_eq!(
        *nodes_runtime.block_on(reader.read(SOON)).unwrap(),
        entries(&[("master", "a1")])
    );

    let epoch = next.epoch();
    drop(next);
    assert!(nodes_runtime.block_on(acquire(&client, SHORT)).epoch() > epoch);
}

#[tokio::test]
async fn the_lease_survives_elections_and_ends_without_a_quorum() {
    let (mut nodes, client, mut reader) = start().await;
    let lease = acquire(&client, Duration::from_secs(5)).await;
    eventually("three copies", SOON, || nodes.all_copies_vote()).await;

    let hung = leader(&nodes).await;
    nodes.program(hung).signal(Signal::STOP);
    lease.commit(vec![set("a", "hung")]).await.unwrap();
    assert_eq!(*reader.read(SOON).await.unwrap(), entries(&[("a", "hung")]));
    nodes.program(hung).signal(Signal::CONT);

    let killed = leader(&nodes).await;
    nodes.kill(killed).await;
    lease.commit(vec![set("a", "killed")]).await.unwrap();
    assert_eq!(*reader.read(SOON).await.unwrap(), entries(&[("a", "killed")]));

    nodes.kill((killed + 1) % 3).await;
    let read = reader.read(SHORT).await;
    assert!(matches!(read, Err(StoreError::Unavailable(_))));
    let stuck = timeout(SOON, lease.commit(vec![set("a", "alone")]))
        .await
        .unwrap();
    assert_eq!(stuck, Err(lease.lost().await));
    assert!(!lease.is_valid());
    assert_eq!(lease.entries(""), entries(&[("a", "killed")]));
}

#[tokio::test]
async fn the_journal_is_trimmed_and_readers_load_the_base() {
    let (nodes, _, mut reader) = start().await;
    // The holder is configured with only one node's address. The base must reach the other members too.
    let lease = acquire(&nodes.client_at(0, "default"), LONG).await;
    let changes = vec![set("gone", "soon"), set("kept", "yes")];
    lease.commit(changes).await.unwrap();
    first_base(&nodes).await;
    assert_eq!(reader.read(SOON).await.unwrap().len(), 2);
    let read_to = describe(&nodes).await.position.tail;

    for round in 0..100 {
        let value = format!("{round:02}").repeat(25_000);
        let large = set(&format!("large/{}", round % 20), &value);
        lease.commit(vec![large, ("gone".into(), None)]).await.unwrap();
    }
    for node in 0..3 {
        eventually("a trim", SOON, || async {
            let client = nodes.client(JOURNAL);
            let copy = client.describe_node(nodes.address(node), false).await;
            copy.ok().filter(|copy| copy.beginning > read_to).ok_or("none")
        })
        .await;
    }
    lease.commit(vec![set("after", "the base")]).await.unwrap();
    // A read that is cancelled at any point leaves the reader usable.
    for ms in 0..20 {
        let _either_way = timeout(Duration::from_millis(ms), reader.read(SOON)).await;
    }
    assert!(*reader.read(SOON).await.unwrap() == lease.entries(""));
    lease.release().await;
    assert!(acquire(&nodes.client("default"), LONG).await.entries("") == lease.entries(""));
}

#[tokio::test]
async fn renewals_alone_do_not_make_the_journal_grow() {
    let nodes = NodeSet::start(&format!("{FLAGS} --named-editlog-bytes 64KiB --merge-bytes 0")).await;
    let _lease = acquire(&nodes.client("default"), LONG).await;
    first_base(&nodes).await;
    // The test sends renewals on behalf of the holder. In a few seconds, it sends as many renewals as the holder would send in hours.
    let (journal, writer) = (nodes.client(JOURNAL), describe(&nodes).await.writer);
    let (mut size, mut trims, began) = (0, 0, Instant::now());
    while trims < 2 {
        assert!(
            began.elapsed() < 2 * SOON,
            "the journal has grown to {size} bytes"
        );
        let renewals = (0..100).map(|_| {
            journal.renew(
                writer.epoch.unwrap(),
                writer.holder.unwrap(),
                redoubt_types::limits::RPC_DEADLINE,
                SOON,
            )
        });
        assert!(join_all(renewals).await.iter().all(Result::is_ok));
        let listed = nodes.listed_journal(0, JOURNAL).await.unwrap();
        let now = listed.copy.unwrap().disk_bytes;
        trims += u32::from(now < size);
        size = now;
        // If a journal receives only renewals, the nodes rarely check whether they can trim it. Changing the journal's quota triggers that
        // check at once.
        let rate = (1 << 30) + began.elapsed().as_secs();
        nodes.set_quota(JOURNAL, None, Some(rate)).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn the_usual_commands_and_a_stock_server_read_the_store() {
    let (nodes, client, mut reader) = start().await;
    let lease = acquire(&client, LONG).await;
    // Redis encodes each of these values differently in an RDB file.
    let varied: String = ('!'..='~').collect();
    let repeated = format!("{varied}{}{varied}abcd", "é".repeat(20_000));
    let values = ["", "-7", "300", "70000", &varied, &repeated];
    let changes = (0..).zip(values).map(|(n, value)| set(&n.to_string(), value));
    lease.commit(changes.collect()).await.unwrap();
    let previous = first_base(&nodes).await;
    lease.commit(vec![set("master/orders", "a1")]).await.unwrap();

    let (endpoints, file) = (nodes.endpoints(), nodes.dir().join("store.rdb"));
    for (command, expected) in [("tail", "master/orders"), ("events", "op-1"), ("status", "op-1")] {
        let (code, out, err) = redoubt(&[command, "--journal", JOURNAL, "--endpoints", &endpoints]).await;
        assert!(code == 0 && out.contains(expected), "{command}: {out}{err}");
    }
    nodes.run(&["verify", "--journal", JOURNAL]).await;
    nodes
        .run(&["export", "--journal", JOURNAL, file.to_str().unwrap()])
        .await;
    let dir = nodes.dir().to_str().unwrap();
    let server = Server::start(&["--dir", dir, "--dbfilename", "store.rdb"]).await;
    let mut server = server.connect().await;
    for (key, value) in lease.entries("") {
        let found: String = query(&mut server, ("GET", &key)).await;
        assert!(found == value, "{key}");
    }

    // The server's file becomes the base, as after a replay's compaction.
    let (bytes, position) = (std::fs::read(&file).unwrap(), describe(&nodes).await.position);
    let base = Base {
        name: BaseName {
            at: position.tail,
            checksum: BaseChecksum::default().extend(&bytes).get(),
        },
        chain: position.tail_chain,
        groups: position.groups,
        bytes: bytes.len() as u64,
        ..previous.clone()
    };
    let journal = nodes.client(JOURNAL);
    journal.upload_base(&base, &file, None, drop).await.unwrap();
    journal
        .commit_base(&base, Some(previous.name), SOON)
        .await
        .unwrap();
    assert!(*reader.read(SOON).await.unwrap() == lease.entries(""));
}

#[tokio::test]
async fn a_journal_of_redis_data_is_left_alone() {
    let (nodes, client, mut reader) = start().await;
    for has_session in [true, false] {
        nodes.create(&[JOURNAL]).await;
        let journal = nodes.client(JOURNAL);
        if has_session {
            take_over_and_write(&journal, b"key", b"value").await;
        } else {
            // A server that is being adopted has no session yet.
            let grant = journal
                .acquire(HolderId::new(1).unwrap(), "cell", SHORT, SOON)
                .await
                .unwrap();
            let mut appender = journal.appender(AppendStart {
                epoch: grant.epoch,
                replid: grant.lineage.last().replid,
                start: grant.position.tail,
                chain: grant.position.tail_chain,
            });
            let transaction = redis::pipe().atomic().set("key", "value").get_packed_pipeline();
            appender.push(transaction.into(), Env::real().wall());
            appender.next().await.unwrap();
        }
        let before = describe(&nodes).await;
        assert!(matches!(reader.read(SOON).await, Err(StoreError::Foreign(_))));
        let acquired = try_acquire(&client, SHORT).await;
        assert!(matches!(acquired, Err(StoreError::Foreign(_))));
        let after = describe(&nodes).await;
        assert_eq!(after.writer.epoch, before.writer.epoch);
        assert_eq!(after.position, before.position);
        delete(&nodes).await;
    }
}

#[tokio::test]
async fn a_recreated_journal_starts_empty_under_a_higher_epoch() {
    let (mut nodes, client, mut reader) = start().await;
    let old = acquire(&client, SHORT).await;
    old.commit(vec![set("old", "1")]).await.unwrap();
    assert_eq!(reader.read(SOON).await.unwrap().len(), 1);
    delete(&nodes).await;
    let new = acquire(&client, LONG).await;
    timeout(SOON, old.lost()).await.unwrap();
    assert!(new.epoch() > old.epoch());
    new.commit(vec![set("new", "1")]).await.unwrap();
    // The reader's client is still bound to the deleted journal. With one node down, the client can't get every node to confirm that this
    // journal is gone. The reader must find the new journal anyway.
    eventually("three copies", SOON, || nodes.all_copies_vote()).await;
    nodes.kill(2).await;
    assert_eq!(*reader.read(SOON).await.unwrap(), entries(&[("new", "1")]));
}

#[tokio::test]
async fn a_majority_of_the_nodes_can_create_the_store() {
    let (mut nodes, client, mut reader) = start().await;
    nodes.kill(2).await;
    client.describe(SOON).await.unwrap();
    assert!(reader.read(SOON).await.unwrap().is_empty());
    assert!(acquire(&client, LONG).await.is_valid());
}

//! Tests the `Tailer`, which reads the journal. It must return only verified bytes, and must switch to another node when its current node
//! can't serve.

use crate::fake::{FakeCluster, offset, replid};
use redoubt_client::{Client, TailError, TailEvent, Tailer};
use redoubt_env::planted::patience;
use redoubt_types::limits::{TAIL_SILENCE_MAX, TAIL_STALL_CHECK_AFTER};
use redoubt_types::{Chain, Offset};
use std::time::Duration;

fn expected_bytes(to: usize) -> Vec<u8> {
    (0..to).flat_map(|n| format!("entry {n};").into_bytes()).collect()
}

/// Starts a cluster whose journal holds `count` entries.
async fn journal(nodes: usize, count: usize) -> FakeCluster {
    let fake = FakeCluster::cluster(nodes).await;
    fake.change(|s| (0..count).for_each(|n| s.write(format!("entry {n};").as_bytes())));
    fake
}

/// Reads up to the offset `until` and returns the bytes. Checks that the entries' offsets are contiguous.
async fn read(tailer: &mut Tailer, from: usize, until: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while from + bytes.len() < until {
        if let TailEvent::Entry(e) = tailer.next().await.unwrap() {
            assert_eq!(e.start, offset(from + bytes.len()));
            bytes.extend_from_slice(&e.bytes);
        }
    }
    bytes
}

/// Checks that `tailer` returns the first `count` entries.
async fn assert_reads(tailer: &mut Tailer, count: usize) {
    let expected = expected_bytes(count);
    assert_eq!(read(tailer, 0, expected.len()).await, expected);
}

async fn failure(tailer: &mut Tailer) -> TailError {
    let failed = async {
        loop {
            if let Err(error) = tailer.next().await {
                return error;
            }
        }
    };
    let error = tokio::time::timeout(patience(Duration::from_secs(10)), failed).await;
    let error = error.expect("a failure");
    assert_eq!(tailer.next().await, Err(error.clone()), "it is final");
    error
}

fn tail(client: &Client, from: usize) -> Tailer {
    client.tail(offset(from), true)
}

#[tokio::test]
async fn a_tail_begins_inside_an_entry_and_follows() {
    let fake = journal(3, 10).await;
    let client = fake.client();
    let mut tailer = tail(&client, 3);
    let TailEvent::Entry(first) = tailer.next().await.unwrap() else {
        panic!("an entry comes first")
    };
    assert!(first.trimmed);
    assert_eq!((&first.bytes[..], first.start), (&b"ry 0;"[..], offset(3)));
    assert_eq!(first.chain_end, Chain::EMPTY.extend(b"entry 0;"));
    assert_eq!(tailer.lineage().unwrap().last().replid, replid(0));
    read(&mut tailer, 8, expected_bytes(10).len()).await;
    let end = expected_bytes(10).len();
    let (tail, chain) = (offset(end), Chain::EMPTY.extend(&expected_bytes(10)));
    assert_eq!(tailer.next().await, Ok(TailEvent::Mark { tail, chain }));
    fake.change(|s| s.write(b"entry 10;"));
    assert_eq!(read(&mut tailer, end, end + 9).await, b"entry 10;");
}

#[tokio::test]
async fn a_tail_that_does_not_follow_ends_at_the_confirmed_tail() {
    let fake = journal(3, 100).await;
    for node in &fake.nodes {
        node.faults().cut_tail_after = Some(7);
    }
    let mut tailer = fake.client().tail(Offset::ZERO, false);
    let mut bytes = Vec::new();
    loop {
        match tailer.next().await.unwrap() {
            TailEvent::Entry(e) => bytes.extend_from_slice(&e.bytes),
            TailEvent::End => break,
            _ => {}
        }
    }
    assert_eq!(bytes, expected_bytes(100));
    assert_eq!(tailer.next().await, Ok(TailEvent::End));
}

#[tokio::test]
async fn h07_a_rotten_record_is_read_from_another_node() {
    let fake = journal(3, 50).await;
    // Each node is corrupt at a different offset, so the tailer meets corruption on whichever node it starts. One node also detects damage
    // in its own copy, and reports it.
    fake.nodes[0].faults().rot_at = Some(100);
    fake.nodes[1].faults().rot_at = Some(200);
    fake.nodes[2].faults().rot_at = Some(300);
    fake.nodes[2].faults().damaged_at = Some(350);
    let mut tailer = tail(&fake.client(), 0);
    assert_reads(&mut tailer, 50).await;
    assert!(fake.calls("tail").len() > 1, "it went on elsewhere");
}

#[tokio::test]
async fn h07_an_entry_that_is_corrupt_on_all_nodes_is_never_delivered() {
    let fake = journal(3, 50).await;
    fake.nodes[0].faults().rot_at = Some(100);
    fake.nodes[1].faults().damaged_at = Some(100);
    fake.nodes[2].faults().rot_at = Some(100);
    let error = failure(&mut tail(&fake.client(), 0)).await;
    assert!(matches!(error, TailError::DamagedEverywhere(_)));
}

#[tokio::test]
async fn a_third_copy_that_is_down_is_waited_for() {
    let mut fake = journal(3, 50).await;
    fake.nodes[0].faults().rot_at = Some(100);
    fake.nodes[1].faults().rot_at = Some(100);
    fake.nodes[2].kill().await;
    let mut tailer = tail(&fake.client(), 90);
    let whole = read(&mut tailer, 90, 98).await;
    let waiting = fake.env.timeout(Duration::from_millis(500), tailer.next()).await;
    assert!(
        !matches!(waiting, Ok(Err(_) | Ok(TailEvent::Entry(_)))),
        "{waiting:?}"
    );
    fake.start(2).await;
    let rest = read(&mut tailer, 98, expected_bytes(50).len()).await;
    assert_eq!([whole, rest].concat(), expected_bytes(50)[90..]);
}

#[tokio::test]
async fn broken_streams_and_dead_nodes_lose_and_repeat_nothing() {
    let mut fake = journal(3, 60).await;
    for node in &fake.nodes {
        node.faults().cut_tail_after = Some(5);
    }
    let mut tailer = tail(&fake.client(), 0);
    let mut bytes = read(&mut tailer, 0, 200).await;
    fake.nodes[0].kill().await;
    fake.nodes[2].kill().await;
    bytes.extend(read(&mut tailer, bytes.len(), expected_bytes(60).len()).await);
    assert_eq!(bytes, expected_bytes(60));
}

#[tokio::test]
async fn a_silent_node_is_left() {
    let fake = journal(2, 20).await;
    for node in &fake.nodes {
        node.faults().mute_tail_after = Some(12);
    }
    let mut tailer = tail(&fake.client(), 0);
    let whole = assert_reads(&mut tailer, 20);
    let timeout = patience(TAIL_SILENCE_MAX * 3);
    fake.env.timeout(timeout, whole).await.expect("in time");
}

#[tokio::test]
async fn a_tail_leaves_a_node_that_is_unaware_of_being_cut_off() {
    let fake = journal(5, 20).await;
    // Only the leader has the second half of the journal. It is the last node in the tailer's turn.
    fake.change(|s| s.leader = Some(4));
    for node in &fake.nodes[..4] {
        node.faults().cut_off_at = Some(80);
    }
    let mut tailer = tail(&fake.client(), 0);
    let whole = assert_reads(&mut tailer, 20);
    // The tailer must not wait at each node.
    let timeout = (TAIL_STALL_CHECK_AFTER + TAIL_SILENCE_MAX) * 2;
    fake.env.timeout(timeout, whole).await.expect("in time");
}

#[tokio::test]
async fn another_history_on_another_node_is_an_error() {
    let mut fake = journal(2, 20).await;
    fake.nodes[1].kill().await;
    let mut tailer = tail(&fake.client(), 0);
    read(&mut tailer, 0, expected_bytes(20).len()).await;
    fake.nodes[1].faults().fork = true;
    fake.start(1).await;
    fake.nodes[0].kill().await;
    fake.change(|s| s.write(b"more"));
    let forked = failure(&mut tailer).await;
    assert!(
        matches!(&forked, TailError::Forked { at, .. } if *at == offset(expected_bytes(20).len())),
        "{forked:?}"
    );
}

#[tokio::test]
async fn h15_each_lineage_step_is_delivered_once_across_nodes() {
    let fake = FakeCluster::cluster(3).await;
    fake.change(|s| {
        s.write(b"abcd");
        s.push_lineage_step(1);
        s.write(b"efgh");
        s.push_lineage_step(2);
        s.push_lineage_step(3);
        s.write(b"ijkl");
    });
    for node in &fake.nodes {
        node.faults().cut_tail_after = Some(1);
    }
    let mut tailer = tail(&fake.client(), 4);
    let mut events = Vec::new();
    while events.len() < 6 {
        match tailer.next().await.unwrap() {
            TailEvent::Entry(e) => {
                assert_eq!(tailer.lineage().unwrap().last().replid, e.replid);
                events.push(String::from_utf8_lossy(&e.bytes).into_owned());
            }
            TailEvent::Lineage(step) => {
                assert_eq!(tailer.lineage().unwrap().last(), &step);
                events.push(format!("{} at {}", step.epoch.unwrap(), step.from));
            }
            _ => {}
        }
        if events.len() == 4 {
            fake.change(|s| {
                if s.lineage.len() == 4 {
                    s.push_lineage_step(4);
                    s.write(b"mnop");
                }
            });
        }
    }
    assert_eq!(events, ["efgh", "2 at 8", "3 at 8", "ijkl", "4 at 12", "mnop"]);
}

#[tokio::test]
async fn a_refused_offset_comes_with_the_available_range() {
    let fake = journal(3, 2).await;
    let client = fake.client();
    let end = expected_bytes(2).len();
    let beyond = failure(&mut tail(&client, end + 1)).await;
    assert_eq!(beyond, TailError::BeyondEnd { tail: offset(end) });
    for (node, begins) in fake.nodes.iter().zip([6, 4, 5]) {
        node.faults().beginning = begins;
    }
    let before = failure(&mut tail(&client, 3)).await;
    assert_eq!(before, TailError::BeforeBeginning { beginning: offset(4) });
}

#[tokio::test]
async fn bytes_trimmed_on_some_nodes_are_read_from_another_node() {
    let mut fake = journal(3, 2).await;
    let end = expected_bytes(2).len();
    for trimmed in [0, 1] {
        fake.nodes[trimmed].faults().beginning = end as u64;
    }
    for _ in 0..5 {
        assert_reads(&mut tail(&fake.client(), 0), 2).await;
    }
    // Stop the only node that still has the bytes. The tailer fails instead of waiting for that node, because a majority has answered.
    fake.nodes[2].kill().await;
    let error = failure(&mut tail(&fake.client(), 0)).await;
    let beginning = offset(end);
    assert_eq!(error, TailError::BeforeBeginning { beginning });
}

#[tokio::test]
async fn a_slow_consumer_is_not_taken_for_a_silent_node() {
    let fake = journal(1, 3000).await;
    let mut tailer = tail(&fake.client(), 0);
    let mut bytes = read(&mut tailer, 0, 1000).await;
    fake.env.sleep(TAIL_SILENCE_MAX + Duration::from_secs(1)).await;
    bytes.extend(read(&mut tailer, bytes.len(), expected_bytes(3000).len()).await);
    assert_eq!(bytes, expected_bytes(3000));
    assert_eq!(fake.calls("tail").len(), 1);
}

#[tokio::test]
async fn a_tail_at_the_leader_asks_no_follower() {
    let fake = journal(3, 10).await;
    fake.change(|s| s.leader = Some(2));
    let client = fake.client();
    client.describe(patience(Duration::from_secs(10))).await.unwrap();
    for _ in 0..3 {
        assert_reads(&mut client.tail_at_leader(offset(0)), 10).await;
    }
    assert_eq!(fake.calls("tail"), [2, 2, 2]);
}

#[tokio::test]
async fn a_tail_reads_from_an_unlisted_leader_if_no_endpoint_serves() {
    let fake = journal(3, 10).await;
    fake.change(|s| s.leader = Some(2));
    let mut config = fake.config();
    config.endpoints.truncate(2);
    for former_member in &fake.nodes[..2] {
        let mut faults = former_member.faults();
        (faults.refuse, faults.unconfirmed) = (Some(redoubt_proto::v1::Reason::NotReady), true);
    }
    let client = Client::new(redoubt_env::Env::real(), config);
    let mut tailer = tail(&client, 0);
    let read = tokio::time::timeout(patience(Duration::from_secs(10)), assert_reads(&mut tailer, 10));
    read.await.expect("the tail finds the leader");
}

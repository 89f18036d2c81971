//! Appends arrive exactly once and in order, whatever happens to streams and leaders.

use crate::fake;
use crate::fake::{FakeCluster, start};
use bytes::Bytes;
use redoubt_client::{AppendError, Appended, Appender, Reason, TailError};
use redoubt_env::planted::patience;
use redoubt_proto::v1;
use redoubt_types::limits::{APPEND_SILENCE_MAX, APPEND_WINDOW_ENTRIES};
use redoubt_types::{ClusterId, JournalName, Offset, WallTime};
use std::time::Duration;

fn payload(n: usize) -> Bytes {
    Bytes::from(format!("entry {n}\n").repeat(1 + n % 5))
}

fn push(appender: &mut Appender, n: usize) {
    appender.push(payload(n), WallTime::from_ms(1));
}

/// Pushes entries `from..to` and collects their responses, as fast as the window allows.
async fn run(appender: &mut Appender, from: usize, to: usize) -> Vec<Appended> {
    let mut pushed = from;
    let mut responses = Vec::new();
    while responses.len() < to - from {
        while pushed < to && appender.has_space() {
            push(appender, pushed);
            pushed += 1;
        }
        responses.push(appender.next().await.unwrap());
    }
    assert_eq!(appender.committed(), appender.end());
    responses
}

/// Whether `appender` returns nothing within `ms` milliseconds.
async fn is_silent_for(appender: &mut Appender, ms: u64) -> bool {
    let wait = Duration::from_millis(ms);
    tokio::time::timeout(wait, appender.next()).await.is_err()
}

fn is_refused(response: &Result<Appended, AppendError>, expected: Reason) -> bool {
    matches!(response, Err(AppendError::Refused { reason, .. }) if *reason == expected)
}

fn expected_bytes(to: usize) -> Vec<u8> {
    (0..to).flat_map(|n| payload(n).to_vec()).collect()
}

#[tokio::test]
async fn appends_are_answered_in_order() {
    let fake = FakeCluster::cluster(3).await;
    let mut appender = fake.client().appender(start());
    let responses = run(&mut appender, 0, 500).await;
    assert!(responses.iter().all(|a| !a.duplicate && a.tail == a.end));
    assert!(responses.is_sorted_by(|a, b| a.end < b.end && a.sent_at <= b.sent_at));
    assert_eq!(fake.shared().bytes, expected_bytes(500));
    let calls = fake.calls("append");
    let expected = if calls[0] == 0 { 1 } else { 2 };
    assert_eq!(calls.len(), expected, "one stream, after a hint");
}

#[tokio::test]
async fn the_window_stays_full_until_responses_are_taken() {
    let fake = FakeCluster::cluster(1).await;
    let mut appender = fake.client().appender(start());
    let mut pushed = 0;
    while appender.has_space() {
        push(&mut appender, pushed);
        pushed += 1;
    }
    assert_eq!(pushed, APPEND_WINDOW_ENTRIES);
    fake.env.sleep(Duration::from_millis(100)).await;
    assert!(!appender.has_space(), "answers that nobody took give no room");
    appender.next().await.unwrap();
    assert!(appender.has_space());
}

#[tokio::test]
async fn an_entry_whose_response_was_lost_is_admitted_as_a_duplicate() {
    let fake = FakeCluster::cluster(1).await;
    fake.nodes[0].faults().lose_response_after = Some(3);
    let mut appender = fake.client().appender(start());
    for n in 0..5 {
        push(&mut appender, n);
    }
    let first: Vec<_> = [appender.next().await.unwrap(), appender.next().await.unwrap()].into();
    let broke_at = fake.env.now();
    fake.nodes[0].faults().lose_response_after = None;
    let third = appender.next().await.unwrap();
    assert!(first.iter().all(|a| !a.duplicate));
    assert!(third.duplicate, "its first answer was lost");
    assert!(
        third.sent_at > first[1].sent_at && third.sent_at.plus(patience(Duration::from_secs(1))) > broke_at
    );
    appender.next().await.unwrap();
    appender.next().await.unwrap();
    assert_eq!(fake.shared().bytes, expected_bytes(5));
}

#[tokio::test]
async fn frequently_broken_streams_lose_and_repeat_nothing() {
    let fake = FakeCluster::cluster(1).await;
    fake.nodes[0].faults().lose_response_after = Some(7);
    let mut appender = fake.client().appender(start());
    run(&mut appender, 0, 100).await;
    assert_eq!(fake.shared().bytes, expected_bytes(100));
}

#[tokio::test]
async fn a_killed_leader_is_replaced_by_the_next() {
    let mut fake = FakeCluster::cluster(3).await;
    let mut appender = fake.client().appender(start());
    run(&mut appender, 0, 50).await;
    for n in 50..60 {
        push(&mut appender, n);
    }
    fake.nodes[0].kill().await;
    fake.change(|s| s.leader = Some(2));
    for _ in 50..60 {
        appender.next().await.unwrap();
    }
    run(&mut appender, 60, 100).await;
    fake.start(0).await;
    fake.change(|s| s.leader = Some(0));
    run(&mut appender, 100, 150).await;
    assert_eq!(fake.shared().bytes, expected_bytes(150));
}

#[tokio::test]
async fn the_appender_finds_the_leader_without_hints_and_waits_until_it_is_ready() {
    let fake = FakeCluster::cluster(3).await;
    for node in &fake.nodes {
        node.faults().no_hint = true;
    }
    fake.change(|s| s.leader = Some(2));
    fake.nodes[2].faults().refuse = Some(v1::Reason::NotReady);
    let mut appender = fake.client().appender(start());
    push(&mut appender, 0);
    assert!(is_silent_for(&mut appender, 400).await);
    fake.nodes[2].faults().refuse = None;
    assert!(!appender.next().await.unwrap().duplicate);
    assert_eq!(fake.shared().bytes, expected_bytes(1));
}

#[tokio::test]
async fn a_silent_leader_is_left() {
    let fake = FakeCluster::cluster(2).await;
    fake.nodes[0].faults().silent = true;
    let mut appender = fake.client().appender(start());
    push(&mut appender, 0);
    fake.env.sleep(Duration::from_millis(300)).await;
    fake.change(|s| s.leader = Some(1));
    let response = fake
        .env
        .timeout(patience(APPEND_SILENCE_MAX * 2), appender.next())
        .await;
    assert!(!response.expect("in time").unwrap().duplicate);
    assert_eq!(fake.shared().bytes, expected_bytes(1));
}

#[tokio::test]
async fn h14_a_response_counts_from_when_its_attempt_was_sent() {
    let fake = FakeCluster::cluster(1).await;
    let delay = Duration::from_millis(300);
    fake.nodes[0].faults().response_delay = delay;
    let mut appender = fake.client().appender(start());
    let before = fake.env.now();
    push(&mut appender, 0);
    let response = appender.next().await.unwrap();
    assert!(response.sent_at >= before);
    let age = fake.env.now().since(response.sent_at);
    assert!(
        age >= delay,
        "the answer came {delay:?} after the request, not {age:?}"
    );
}

#[tokio::test]
async fn h02_a_fenced_writer_gets_a_final_error_and_commits_nothing_more() {
    let fake = FakeCluster::cluster(3).await;
    let mut appender = fake.client().appender(start());
    run(&mut appender, 0, 5).await;
    let committed = appender.committed();
    fake.change(|s| {
        s.epoch = 2;
        s.write(&[7; 10_000]);
    });
    push(&mut appender, 5);
    for _ in 0..2 {
        assert!(matches!(appender.next().await, Err(AppendError::Fenced(_))));
    }
    push(&mut appender, 6);
    assert_eq!(appender.committed(), committed);
}

#[tokio::test]
async fn h02_bytes_that_can_never_be_admitted_are_refused_once_a_quorum_says_so() {
    let fake = FakeCluster::cluster(2).await;
    fake.change(|s| s.write(b"bytes that this writer knows nothing of, of the same epoch"));
    let mut appender = fake.client().appender(start());
    push(&mut appender, 0);
    for node in &fake.nodes {
        node.faults().unconfirmed = true;
    }
    assert!(is_silent_for(&mut appender, 700).await, "no quorum has said so");
    for node in &fake.nodes {
        node.faults().unconfirmed = false;
    }
    let refused = appender.next().await;
    assert!(is_refused(&refused, Reason::Mismatch), "{refused:?}");
    assert_eq!(appender.committed(), fake::offset(0));
}

#[tokio::test]
async fn a_stream_goes_on_after_an_outage_of_all_nodes() {
    let mut fake = FakeCluster::cluster(3).await;
    let mut appender = fake.client().appender(start());
    run(&mut appender, 0, 3).await;
    for node in &mut fake.nodes {
        node.kill().await;
    }
    push(&mut appender, 3);
    assert!(is_silent_for(&mut appender, 1000).await);
    for n in 0..3 {
        fake.start(n).await;
    }
    // The tests of `health.rs` check the length of a node's backoff.
    let back = fake
        .env
        .timeout(patience(Duration::from_secs(3)), appender.next())
        .await;
    assert!(!back.expect("the backoffs end").unwrap().duplicate);
    assert_eq!(fake.shared().bytes, expected_bytes(4));
}

#[tokio::test]
async fn a_journal_is_unknown_only_when_no_answering_node_has_it() {
    let mut fake = FakeCluster::cluster(3).await;
    fake.change(|s| s.leader = Some(1));
    let name = JournalName::parse("orders").unwrap();
    let client = fake.client().of_journal(&name);
    let mut appender = client.appender(start());
    run(&mut appender, 0, 5).await;
    fake.nodes[1].faults().lacks_journal = Some(v1::Reason::UnknownJournal);
    fake.nodes[2].faults().lacks_journal = Some(v1::Reason::NotBootstrapped);
    fake.change(|s| s.leader = Some(0));
    run(&mut appender, 5, 10).await;
    assert_eq!(fake.shared().bytes, expected_bytes(10));
    // Each tail begins at a different node.
    for _ in 0..3 {
        client.tail(Offset::ZERO, false).next().await.unwrap();
    }

    fake.nodes[2].faults().lacks_journal = Some(v1::Reason::UnknownJournal);
    fake.nodes[0].kill().await;
    push(&mut appender, 10);
    let ended = appender.next().await;
    assert!(is_refused(&ended, Reason::UnknownJournal), "{ended:?}");
}

#[tokio::test]
async fn h26_a_recreated_journal_ends_old_streams_while_a_node_is_down() {
    let mut fake = FakeCluster::cluster(3).await;
    let client = fake.client();
    let mut appender = client.appender(start());
    run(&mut appender, 0, 5).await;
    fake.nodes[0].kill().await;
    for node in &fake.nodes {
        node.faults().foreign = Some(ClusterId::new([0xee; 16]));
    }
    push(&mut appender, 5);
    let mut tail = client.tail(Offset::ZERO, true);
    let both = async { (appender.next().await, tail.next().await) };
    let (appended, tailed) = fake
        .env
        .timeout(patience(Duration::from_secs(20)), both)
        .await
        .unwrap();
    assert!(is_refused(&appended, Reason::WrongCluster), "{appended:?}");
    assert!(
        matches!(tailed, Err(TailError::Refused { reason, .. }) if reason == Reason::WrongCluster),
        "{tailed:?}"
    );
}

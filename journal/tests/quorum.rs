//! Three nodes agree on a journal: they admit each append once and in order, and all serve the same bytes.

use crate::cluster::writer::within;
use crate::cluster::{
    REPLID, RUN_ID, Trio, append, bytes, message, node_config, outcome, send, send_one, tail,
};
use redoubt_env::Env;
use redoubt_env::ports::free_address;
use redoubt_journal::config::NodeConfig;
use redoubt_journal::copy::JournalCopy;
use redoubt_journal::raft::CheckpointEvery;
use redoubt_journal::storage::{ClusterMembershipSeed, SeedMember};
use redoubt_journal::tail::{Cursor, TailEvent};
use redoubt_proto::v1::{self, Reason};
use redoubt_types::{Chain, Offset};
use std::time::Duration;

const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";

#[tokio::test]
async fn appends_are_admitted_once_and_served_by_every_node() {
    let mut trio = Trio::start().await;
    let (leader, grant) = trio.acquire(7).await;
    assert_eq!(grant.epoch, 1);
    assert_eq!(grant.lineage.len(), 1);

    let (mut chain, mut start, mut requests) = (Chain::EMPTY, 0, Vec::new());
    for _ in 0..50 {
        requests.push(append(1, REPLID, start, chain, SET));
        chain = chain.extend(SET);
        start += SET.len() as u64;
    }
    let responses = send(&trio.nodes[leader], requests.clone()).await;
    for (i, response) in responses.iter().enumerate() {
        assert_eq!(outcome(response), Ok(((i as u64 + 1) * SET.len() as u64, false)));
    }
    // Repeated appends succeed as duplicates, and add nothing.
    let again = send(&trio.nodes[leader], requests).await;
    assert!(
        again
            .iter()
            .all(|a| outcome(a).is_ok_and(|(_, duplicate)| duplicate)),
        "{again:?}"
    );

    let expected: Vec<u8> = SET.repeat(50);
    trio.assert_all_serve(&expected).await;
    // Every node restarts from its own disk and still serves the same bytes.
    trio.restart_each().await;
    let (_, grant) = trio.acquire(7).await;
    assert_eq!(grant.position.unwrap().tail, expected.len() as u64);
    trio.assert_all_serve(&expected).await;
    trio.stop_all().await;
}

/// A node does not poll the cursor of a reader whose window is full.
#[tokio::test]
async fn a_stalled_reader_of_old_entries_stops_no_other_reader() {
    let mut trio = Trio::start().await;
    let ((leader, _), mut chain) = (trio.acquire(7).await, Chain::EMPTY);
    for number in 0..50 {
        let request = append(1, REPLID, number * SET.len() as u64, chain, SET);
        send_one(&trio.nodes[leader], request).await.unwrap();
        chain = chain.extend(SET);
    }
    trio.stop_all().await;
    let config = node_config(
        &format!("n{leader}"),
        &trio.nodes[leader].address,
        trio.dirs[leader].path(),
    );
    let node = JournalCopy::open(Env::real(), config).await.unwrap();
    let open = async || Cursor::open(node.clone(), Offset::ZERO, true).await.unwrap().0;
    let (mut stalled, mut other) = (open().await, open().await);
    // The thread that reads the files may answer before the cursor waits for it. So stall at the first read that does wait.
    let _waiting = loop {
        let mut next = Box::pin(stalled.next());
        if futures_util::poll!(next.as_mut()).is_pending() {
            break next;
        }
    };
    let mut entries = 0;
    let read_all = async {
        while let TailEvent::Entry(..) = other.next().await.unwrap() {
            entries += 1;
        }
    };
    within("the other reader", read_all).await.unwrap();
    assert!(entries > 16, "{entries} entries fit into the live index");
}

#[tokio::test]
async fn invalid_requests_are_refused_with_a_reason_and_change_nothing() {
    let trio = Trio::start().await;
    let (leader, grant) = trio.acquire(7).await;
    let node = &trio.nodes[leader];
    let good = || append(grant.epoch, REPLID, 0, Chain::EMPTY, SET);
    let with_payload = |payload: &[u8]| append(1, REPLID, 0, Chain::EMPTY, payload);
    let with_replid = |replid: &str| append(1, replid, 0, Chain::EMPTY, SET);
    let with_chain = |chain| append(1, REPLID, 0, Chain::from_u64(chain), SET);
    let (mut bad_checksum, mut other_cluster, mut other_journal) = (good(), good(), good());
    bad_checksum.entry.as_mut().unwrap().payload_crc ^= 1;
    other_cluster.cluster_id = "cd".repeat(16);
    other_journal.journal = "other".into();
    let unfinished = [SET, &SET[..9]].concat();
    for (case_name, reason, request) in [
        ("epoch", Reason::Invalid, append(9, REPLID, 0, Chain::EMPTY, SET)),
        (
            "offset",
            Reason::Mismatch,
            append(1, REPLID, 5, Chain::EMPTY, SET),
        ),
        ("chain", Reason::Mismatch, with_chain(3)),
        ("replid", Reason::Lineage, with_replid(&"b".repeat(40))),
        ("no replid", Reason::Invalid, with_replid("x")),
        ("framing", Reason::Framing, with_payload(b"+OK\r\n")),
        (
            "two groups and a half",
            Reason::Framing,
            with_payload(&unfinished),
        ),
        ("nothing", Reason::Framing, with_payload(b"")),
        ("too large", Reason::Invalid, with_payload(&vec![0; 2 << 20])),
        ("checksum", Reason::Checksum, bad_checksum),
        ("cluster", Reason::WrongCluster, other_cluster),
        ("journal", Reason::UnknownJournal, other_journal),
    ] {
        assert_eq!(send_one(node, request).await, Err(reason), "{case_name}");
    }
    assert_eq!(send_one(node, good()).await, Ok((SET.len() as u64, false)));

    let (_, second) = trio.acquire(8).await;
    assert_eq!(second.epoch, 2);
    let late = append(1, REPLID, SET.len() as u64, Chain::EMPTY.extend(SET), SET);
    assert_eq!(send_one(node, late).await, Err(Reason::Fenced));
    let events = tail(node, 9999).await;
    let Some(v1::tail_response::Event::Refused(r)) = &events[0].event else {
        panic!("{events:?}")
    };
    assert_eq!(r.reason(), Reason::BeyondEnd, "{r:?}");
}

#[tokio::test]
async fn h03_an_unfinished_transaction_is_never_served_and_ends_with_its_writer() {
    let trio = Trio::start().await;
    let (leader, _) = trio.acquire(7).await;
    let node = &trio.nodes[leader];
    let whole = send_one(node, append(1, REPLID, 0, Chain::EMPTY, SET)).await;
    assert_eq!(whole, Ok((SET.len() as u64, false)));
    let at = SET.len() as u64;
    let part = append(1, REPLID, at, Chain::EMPTY.extend(SET), &SET[..10]);
    assert_eq!(send_one(node, part).await, Ok((at + 10, false)));
    assert_eq!(bytes(&tail(node, 0).await), SET, "a fragment was served");

    let (_, grant) = trio.acquire(8).await;
    let position = grant.position.unwrap();
    assert_eq!((position.tail, position.pending_end), (at, at));
    let other = append(2, REPLID, at, Chain::EMPTY.extend(SET), SET);
    assert_eq!(send_one(node, other).await, Ok((2 * at, false)));
    assert_eq!(bytes(&tail(node, 0).await), SET.repeat(2));
}

#[tokio::test]
async fn a_lineage_step_must_start_at_the_tail_and_reaches_readers() {
    let trio = Trio::start().await;
    let (leader, _) = trio.acquire(7).await;
    let node = &trio.nodes[leader];
    let mut journal = node.journal().await;
    let session = v1::Session {
        epoch: 1,
        run_id: RUN_ID.into(),
        at: 0,
        server: "redis 7.0.15".into(),
    };
    let request = v1::RecordSessionRequest {
        journal: "default".into(),
        session: Some(session),
        ..Default::default()
    };
    assert_eq!(message(journal.record_session(request)).await.refused, None);
    let record = |from, epoch, replid: String| v1::RecordLineageRequest {
        journal: "default".into(),
        step: Some(v1::LineageStep { replid, from, epoch }),
        ..Default::default()
    };
    let y = "d".repeat(40);
    let wrong = message(journal.record_lineage(record(4, 1, y.clone())))
        .await
        .refused;
    assert_eq!(wrong.unwrap().reason(), Reason::Lineage);
    for _ in 0..2 {
        assert_eq!(
            message(journal.record_lineage(record(0, 1, y.clone())))
                .await
                .refused,
            None
        );
    }
    let old = send_one(node, append(1, REPLID, 0, Chain::EMPTY, SET)).await;
    assert_eq!(old, Err(Reason::Lineage));
    let new = send_one(node, append(1, &y, 0, Chain::EMPTY, SET)).await;
    assert_eq!(new, Ok((SET.len() as u64, false)));
    let events = tail(node, 0).await;
    let Some(v1::tail_response::Event::Start(start)) = &events[0].event else {
        panic!("{events:?}")
    };
    assert_eq!(start.lineage.len(), 2);
}

/// The leader believes that it still leads, but the other two nodes have voted in a later term. Another leader may have acknowledged newer
/// data since then. So the old leader's tail may be stale, and the old leader must not confirm a read.
#[tokio::test]
async fn h08_a_leader_confirms_no_read_after_votes_in_a_later_term() {
    use redoubt_proto::v1::raft_client::RaftClient;
    let mut trio = Trio::start().await;
    let (leader, _) = trio.acquire(7).await;
    let members = trio.bootstrap_request().await.members;
    let id_of = |address: &str| members.iter().find(|m| m.address == address).unwrap().node_id;
    let ids: Vec<u64> = trio.nodes.iter().map(|n| id_of(&n.address)).collect();
    let voters: Vec<usize> = (0..3).filter(|i| *i != leader).collect();
    let envelope = |from: usize, to: usize| v1::RaftEnvelope {
        cluster_id: trio.cluster_id.clone(),
        from_node: ids[from],
        to_node: ids[to],
    };
    let client = |i: usize| RaftClient::connect(format!("http://{}", trio.nodes[i].address));
    let mut leader_client = client(leader).await.unwrap();
    let read = v1::RaftReadIndexRequest {
        envelope: Some(envelope(voters[0], leader)),
        whole_log: false,
    };
    let before = leader_client.read_index(read.clone()).await.unwrap().into_inner();
    let v1::RaftLogId { term, index } = before.read.expect("a leader in peace vouches");
    // Only the candidate of a transfer gets votes while the leader lives, and its term is the next one.
    let later = term + 1;
    let whole = v1::RaftReadIndexRequest {
        whole_log: true,
        ..read.clone()
    };
    let whole = leader_client.read_index(whole).await.unwrap().into_inner();
    assert!(whole.read.is_some_and(|read| read.index >= index), "{whole:?}");
    // Both followers vote for the first follower, as they would for a candidate whose log is ahead of theirs.
    for voter in &voters {
        let vote = v1::RaftVoteRequest {
            envelope: Some(envelope(voters[0], *voter)),
            vote: Some(v1::RaftVoteState {
                term: later,
                node: ids[voters[0]],
                committed: false,
            }),
            last: Some(v1::RaftLogId {
                term,
                index: 1_000_000,
            }),
            leadership_transfer: true,
        };
        let response = message(client(*voter).await.unwrap().vote(vote)).await;
        assert_eq!(
            response.vote.unwrap().term,
            later,
            "it did not vote: {response:?}"
        );
        let current = v1::RaftCurrentVoteRequest {
            envelope: Some(envelope(leader, *voter)),
        };
        let response = client(*voter).await.unwrap().current_vote(current).await.unwrap();
        assert_eq!(response.into_inner().vote.unwrap().term, later);
    }
    let response = leader_client.read_index(read).await.unwrap().into_inner();
    let elected_anew = response.read.is_some_and(|read| read.term > later);
    assert!(response.read.is_none() || elected_anew, "{response:?}");
    // A node refuses a request that is meant for another cluster or another node id (H6).
    let mut other = envelope(leader, voters[0]);
    other.to_node += 1;
    let request = v1::RaftCurrentVoteRequest {
        envelope: Some(other),
    };
    let response = message(client(voters[0]).await.unwrap().current_vote(request)).await;
    assert!(
        response.vote.is_none() && response.refused.is_some(),
        "{response:?}"
    );
    drop(leader_client);
    trio.stop_all().await;
}

/// The moment at which the caller abandons a bootstrap. The bootstrap first writes the seed, which is the cluster's first membership. The
/// caller leaves before the bootstrap begins, or while the seed is being written, or a given number of polls after the seed is durable.
#[derive(Clone, Copy, Debug)]
enum AbandonPoint {
    Before,
    Writing,
    After(u32),
}

impl AbandonPoint {
    /// Whether the caller polls again. It has made `polls` polls, and `durable_polls` of them found the seed durable.
    fn polls_again(self, polls: u32, durable_polls: u32) -> bool {
        match self {
            AbandonPoint::Before => false,
            AbandonPoint::Writing => polls == 0,
            AbandonPoint::After(n) => durable_polls <= n,
        }
    }
}

/// The caller may abandon a bootstrap at any moment, and then repeat it. The repeated bootstrap succeeds only if it leaves Raft running. If
/// the abandoned bootstrap left Raft half started, the repeated bootstrap fails and the node stops. The node then works after a restart.
#[tokio::test]
async fn h06_a_bootstrap_whose_caller_left_is_finished_or_the_node_ends() {
    let env = Env::real();
    let (mut not_begun, mut finished, mut ended) = (0, 0, 0);
    let mut completed = false;
    // Polls are counted from the moment when the seed is durable, because writing the seed may take any time. Two cases come earlier: a
    // caller that never polls, and a caller that leaves during the write.
    for abandon_point in [AbandonPoint::Before, AbandonPoint::Writing]
        .into_iter()
        .chain((0..).map(AbandonPoint::After))
    {
        if completed {
            break;
        }
        let dir = tempfile::tempdir().unwrap();
        let config = || NodeConfig {
            checkpoint_every: CheckpointEvery::default(),
            ..node_config("n0", &free_address(), dir.path())
        };
        let node = JournalCopy::open(env.clone(), config()).await.unwrap();
        let seed = ClusterMembershipSeed {
            cluster: "ab".repeat(16).parse().unwrap(),
            replid: REPLID.parse().unwrap(),
            members: vec![SeedMember {
                node: node.identity().node,
                name: "n0".to_owned(),
                address: node.config().address.clone(),
            }],
        };
        {
            let mut abandoned = std::pin::pin!(node.bootstrap(seed.clone()));
            let (mut polls, mut durable_polls) = (0, 0);
            while !completed && abandon_point.polls_again(polls, durable_polls) {
                if polls > 0 {
                    // Let the awaited work progress, so that this poll sees a later state than the last.
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                completed = futures_util::poll!(abandoned.as_mut()).is_ready();
                polls += 1;
                durable_polls += u32::from(node.identity().cluster.is_some());
            }
        }
        let begun = node.identity().cluster.is_some();
        match node.bootstrap(seed.clone()).await {
            Ok(()) => {
                assert_ne!(node.role(), "not bootstrapped", "{abandon_point:?}");
                (not_begun, finished) = (not_begun + usize::from(!begun), finished + usize::from(begun));
                node.shutdown().await;
            }
            Err(why) => {
                ended += 1;
                let error = within("the node's failure", node.failed()).await;
                assert!(error.unwrap().to_string().contains(&why), "{abandon_point:?}");
                node.shutdown().await;
                drop(node);
                let node = JournalCopy::open(env.clone(), config()).await.unwrap();
                assert_ne!(node.role(), "not bootstrapped", "{abandon_point:?}");
                node.shutdown().await;
            }
        }
    }
    println!("{not_begun} begun anew, {finished} finished, {ended} ended");
    assert!(
        not_begun > 0 && finished > 0 && ended > 0,
        "not every case was met"
    );
}

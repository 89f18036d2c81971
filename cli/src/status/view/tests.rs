use super::*;
use crate::status::table::render;
use redoubt_client::{ClientError, DiskStatus, Member, MemberStanding, NodeIdentity, Position, Session};
use redoubt_dataset::{Listing, Needs};
use redoubt_types::{
    Base, BaseName, Chain, ClusterId, Db, Epoch, HolderId, Lineage, LineageStep, NodeId, ReplId, RunId,
};

fn replid(n: u8) -> ReplId {
    ReplId::from_random([n; 20])
}

fn description(tail: u64, confirmed: bool) -> Description {
    let mut lineage = Lineage::new(replid(0));
    let step = LineageStep {
        replid: replid(1),
        from: Offset::ZERO,
        epoch: Some(Epoch::FIRST),
    };
    lineage.push(step, Offset::ZERO).unwrap();
    Description {
        cluster: ClusterId::new([7; 16]),
        node_name: "journal-1".into(),
        node: NodeId::new(1).unwrap(),
        position: Position {
            tail: Offset::new(tail),
            tail_chain: Chain::EMPTY,
            pending_end: Offset::new(tail + 5),
            pending_chain: Chain::EMPTY,
            groups: 3,
            db: Db::default(),
        },
        confirmed,
        lineage,
        writer: Writer {
            epoch: Some(Epoch::FIRST),
            holder: HolderId::new(9),
            holder_name: "proxy-1".into(),
            lease: Duration::from_secs(3),
            released: false,
            session: Some(Session {
                epoch: Epoch::FIRST,
                run_id: RunId::from_random([3; 20]),
                at: Offset::ZERO,
                server: "redis 7.0.15".into(),
            }),
            lease_remaining: None,
            renewed_wall: WallTime::from_ms(1000),
            holder_address: None,
            since: WallTime::default(),
        },
        leader: Some("127.0.0.1:7102".into()),
        beginning: Offset::ZERO,
        base: None,
        holds_base: false,
    }
}

fn status(endpoint: &str, role: &str, description: Description) -> NodeResponse {
    let identity = NodeIdentity {
        node: description.node,
        name: description.node_name.clone(),
        address: endpoint.into(),
        cluster: Some(description.cluster),
        version: "0.1.0".into(),
    };
    let status = NodeStatus {
        cells: Vec::new(),
        is_open_to_all: false,
        vitals: Default::default(),
        identity,
        role: role.into(),
        leader: description.leader.clone(),
        description: Some(description),
        members: Vec::new(),
        replicas: Vec::new(),
        disk: DiskStatus {
            condition: "well".into(),
            ..DiskStatus::default()
        },
        compaction: None,
        standings: Vec::new(),
    };
    (endpoint.to_owned(), Ok(status))
}

fn silent(endpoint: &str, why: &str) -> NodeResponse {
    (endpoint.to_owned(), Err(ClientError::Unavailable(why.into())))
}

fn view_of(responses: &[NodeResponse]) -> View {
    View::of(&survey(responses), WallTime::from_ms(0))
}

fn report(acked: u64) -> ReplicaReport {
    ReplicaReport {
        address: "127.0.0.1:7211".into(),
        acked: Offset::new(acked),
        sent: Offset::new(acked),
        replid: replid(1),
        state: "online".into(),
        full_syncs: 1,
    }
}

#[test]
fn the_view_prefers_the_confirmed_description_of_the_leader() {
    let mut confirmed = description(90, true);
    confirmed.writer.lease_remaining = Some(Duration::from_millis(1200));
    let responses = [
        status("127.0.0.1:7101", "follower", description(100, false)),
        status("127.0.0.1:7102", "leader", confirmed),
        silent("127.0.0.1:7103", "connection refused"),
    ];
    let view = View::of(&survey(&responses), WallTime::from_ms(1500));
    assert_eq!(
        (view.tail, view.committed, view.confirmed),
        (Some(90), Some(95), true)
    );
    assert_eq!(view.leader.as_deref(), Some("127.0.0.1:7102"));
    let writer = view.writer.unwrap();
    assert_eq!(
        (writer.lease, writer.session_state, writer.renewed_ms_ago),
        ("held", "serving", 500)
    );
    assert!(view.nodes[2].error.is_some());
}

#[test]
fn a_silent_leader_is_not_shown() {
    let responses = [
        status("127.0.0.1:7101", "follower", description(100, false)),
        silent("127.0.0.1:7102", "connection refused"),
    ];
    assert_eq!(view_of(&responses).leader, None);
    assert!(
        view_of(&responses[..1]).leader.is_some(),
        "one that was not asked may lead"
    );
}

#[test]
fn a_session_serves_only_once_its_replid_is_recorded_or_it_has_written() {
    let mut d = description(90, true);
    assert_eq!(session_state(&d.writer, &d), "serving");
    // A second epoch begins. It has no session at first, and then a session that has written nothing.
    let second = Epoch::FIRST.next();
    d.writer.epoch = Some(second);
    assert_eq!(session_state(&d.writer, &d), "none");
    let session = d.writer.session.as_mut().unwrap();
    session.epoch = second;
    session.at = Offset::new(90);
    assert_eq!(session_state(&d.writer, &d), "starting");
    // A resumed session adds no replid, so only its first write shows that it serves.
    d.position.tail = Offset::new(91);
    assert_eq!(session_state(&d.writer, &d), "serving");
    d.writer.released = true;
    assert_eq!(session_state(&d.writer, &d), "released");
}

#[test]
fn the_newest_report_about_a_replica_wins() {
    let mut responses = [
        status("127.0.0.1:7101", "follower", description(100, true)),
        status("127.0.0.1:7102", "leader", description(100, true)),
    ];
    for (at, acked, age) in [(0, 60, 900), (1, 80, 100)] {
        let replicas = &mut responses[at].1.as_mut().unwrap().replicas;
        replicas.push(("replay-1".into(), report(acked), Duration::from_millis(age)));
    }
    let view = view_of(&responses);
    let lags: Vec<_> = view.replicas.iter().map(|r| (r.acked, r.lag_bytes)).collect();
    assert_eq!(lags, [(80, Some(20))]);
}

#[test]
fn the_view_renders_when_no_node_answers() {
    let responses = [silent("127.0.0.1:7101", "gone")];
    let view = view_of(&responses);
    assert_eq!((view.tail, view.confirmed, view.nodes.len()), (None, false, 1));
    let text = render(&view, None);
    assert!(text.contains("127.0.0.1:7101: gone"), "{text}");
    assert!(!text.contains("none yet"), "nobody knows that\n{text}");
}

#[test]
fn none_yet_is_shown_only_if_all_nodes_answer() {
    let mut responses = [
        status("127.0.0.1:7101", "not bootstrapped", description(0, false)),
        status("127.0.0.1:7102", "not bootstrapped", description(0, false)),
    ];
    for (_, status) in &mut responses {
        let status = status.as_mut().unwrap();
        (status.identity.cluster, status.description, status.leader) = (None, None, None);
    }
    let text = render(&view_of(&responses), None);
    assert!(
        text.contains("not bootstrapped") && text.contains("none yet"),
        "{text}"
    );
    // The cluster may exist although the only node that answers is not bootstrapped. That node may have lost its disk, or may never have
    // been a member.
    responses[0].1 = Err(ClientError::Unavailable("gone".into()));
    let text = render(&view_of(&responses), None);
    let head = text.split("NODE").next().unwrap();
    assert!(
        !head.contains("not bootstrapped") && !head.contains("none yet"),
        "{text}"
    );
}

#[test]
fn nodes_of_another_cluster_are_left_out_and_named() {
    let other = ClusterId::new([8; 16]);
    let status_with = |endpoint, cluster| {
        let described = Description {
            cluster,
            ..description(100, true)
        };
        status(endpoint, "leader", described)
    };
    let ours = ClusterId::new([7; 16]);
    let both = [
        status_with("127.0.0.1:7101", ours),
        status_with("127.0.0.1:7102", other),
    ];
    let judge = |responses: &[NodeResponse], wanted| {
        let mut listing = Listing::default();
        listing.cluster = wanted;
        redoubt_dataset::judge(
            &Default::default(),
            survey(responses),
            &listing,
            Needs::Standbys(0),
        )
    };
    assert_eq!(judge(&both[..1], None).foreign_nodes, None);
    assert_eq!(judge(&both[..1], Some(ours)).foreign_nodes, None);
    let judged = judge(&both, None);
    let foreign = judged.foreign_nodes.unwrap();
    assert!(foreign.contains("leave out 127.0.0.1:7102"), "{foreign}");
    let view = view_of(&judged.survey.responses);
    assert_eq!(view.leader.as_deref(), Some("127.0.0.1:7101"));
    let error = view.nodes[1].error.as_ref().unwrap();
    assert!(error.contains("belongs to cluster"));

    let judged = judge(&both[1..], Some(ours));
    let foreign = judged.foreign_nodes.unwrap();
    assert_eq!(
        foreign,
        format!("the endpoints belong to cluster {other}, not to {ours}")
    );
    assert_eq!(view_of(&judged.survey.responses).cluster, None);
}

#[test]
fn wide_text_wraps_within_its_column() {
    let mut responses = [
        status("127.0.0.1:7101", "leader", description(123_456_789_012, true)),
        status("127.0.0.1:7102", "follower", description(123_456_789_012, true)),
    ];
    let replicas = &mut responses[0].1.as_mut().unwrap().replicas;
    replicas.push(("replay-1".into(), report(80), Duration::from_millis(100)));
    let view = view_of(&responses);
    let whole = render(&view, None);
    let text = render(&view, Some(80));
    for line in text.lines() {
        assert!(line.chars().count() <= 80, "{line:?} is too long in\n{text}");
    }
    let words = |text: &str| text.split_whitespace().map(str::len).sum::<usize>();
    assert_eq!(words(&text), words(&whole), "nothing is cut off in\n{text}");
    for address in ["127.0.0.1:7101", "127.0.0.1:7102"] {
        assert!(text.contains(address), "{address} is torn in\n{text}");
    }
}

#[test]
fn the_view_shows_the_newest_base_and_its_holders() {
    let base = |at| Base {
        name: BaseName {
            at: Offset::new(at),
            checksum: 1,
        },
        replid: replid(1),
        chain: Chain::EMPTY,
        groups: 2,
        db: Db::default(),
        captured: WallTime::from_ms(1),
        bytes: 300,
        rdb_version: 11,
        server: "redis 7.2.4".into(),
        keys: 4,
        digest: 5,
    };
    let status_with = |endpoint, role, at, holds_base| {
        let described = Description {
            base: Some(base(at)),
            holds_base,
            node_name: format!("node at {endpoint}"),
            ..description(90, true)
        };
        status(endpoint, role, described)
    };
    let mut responses = [
        status_with("127.0.0.1:7101", "leader", 50, true),
        status_with("127.0.0.1:7102", "follower", 50, false),
        status_with("127.0.0.1:7103", "follower", 40, true),
    ];
    if let Ok(leader) = &mut responses[0].1 {
        leader.compaction = Some(CompactionStatus {
            state: "failed".into(),
            replay: "replay-1".into(),
            message: "no disk".into(),
            bytes_since_base: 40,
            failures: 2,
            differing: vec!["127.0.0.1:7211".into()],
        });
    }
    let view = View::of(&survey(&responses), WallTime::from_ms(1500));
    let found = view.base.as_ref().unwrap();
    assert_eq!((found.at, found.held_by.len()), (50, 1));
    let text = render(&view, None);
    for expected in [
        "50 (4 keys",
        "held by 1 of 3",
        "40 B written since",
        "replay-1: no disk",
        "127.0.0.1:7211 DIFFERS",
    ] {
        assert!(text.contains(expected), "{expected:?} is not in\n{text}");
    }
}

#[test]
fn a_wiped_node_has_one_row_and_a_replaced_node_is_no_member() {
    let id = |number| NodeId::new(number).unwrap();
    let node = |name: &str, number, role| {
        let described = Description {
            node: id(number),
            node_name: name.to_owned(),
            ..description(90, true)
        };
        status(name, role, described)
    };
    let mut responses = [
        node("a", 1, "leader"),
        node("b", 9, "not bootstrapped"),
        silent("replaced", "gone"),
    ];
    let standing = |(name, number): (&str, u64)| MemberStanding {
        member: Member {
            node: id(number),
            name: name.to_owned(),
            address: name.to_owned(),
        },
        votes: true,
        lacks: Some(0),
        heard: (name != "b").then_some(Duration::ZERO),
    };
    responses[0].1.as_mut().unwrap().standings = [("a", 1), ("b", 2), ("c", 3)].map(standing).to_vec();
    let view = view_of(&responses);
    let members = Vec::from_iter(
        view.members()
            .map(|node| (&*node.endpoint, node.follows.unwrap())),
    );
    assert_eq!(members, [("a", "level"), ("b", "missing"), ("c", "level")]);
    assert_eq!(view.nodes.len(), 4);
}

fn survey(responses: &[NodeResponse]) -> Survey {
    Survey {
        responses: responses.to_vec(),
        ..Default::default()
    }
}

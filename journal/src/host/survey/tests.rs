use super::*;
use crate::catalog::CatalogChange;
use crate::storage::ClusterMembershipSeed;
use NodeReport::{Empty, Joined, NoCopy, NoResponse};
use redoubt_proto::v1::{RaftMembership, raft_membership};
use redoubt_types::{ClusterId, Quota, ReplId};

/// A node's report on journal 1, whose members are the copies 11, 12 and 13 on the nodes 1, 2 and 3.
#[derive(Clone, Copy)]
enum NodeReport {
    NoResponse,
    NoCopy,
    Empty(u64),
    Joined,
}

fn member(node: u64, id: u64) -> SeedMember {
    SeedMember {
        node: NodeId::new(id).unwrap(),
        name: format!("n{node}"),
        address: format!("h:{node}"),
    }
}

fn survey(nodes: &[(u64, NodeReport)]) -> Survey {
    let members: Vec<_> = (1..=3).map(|node| member(node, 10 + node)).collect();
    let joined = |node: u64| JournalCopy {
        node_id: 10 + node,
        cluster_id: Some("recovered".into()),
        leader: Some(member_to_wire(&members[2])),
        membership: Some(RaftMembership {
            configs: vec![raft_membership::Config {
                voters: vec![11, 12, 13],
            }],
            nodes: members.iter().map(member_to_wire).collect(),
        }),
        membership_committed: true,
        term: 1,
        ..Default::default()
    };
    let listed = |copy| {
        let journal = ListedJournal {
            copy: Some(copy),
            ..Default::default()
        };
        BTreeMap::from([(1, journal)])
    };
    let voters = nodes.iter().map(|&(node, report)| Voter {
        member: member(node, node),
        placeholder: NodeId::new(100 + node).unwrap(),
        journals: match report {
            NoResponse => None,
            NoCopy => Some(BTreeMap::new()),
            Empty(node_id) => Some(listed(JournalCopy {
                node_id,
                ..Default::default()
            })),
            Joined => Some(listed(joined(node))),
        },
    });
    let voters = voters.collect();
    let seed = ClusterMembershipSeed {
        cluster: ClusterId::new([1; 16]),
        replid: ReplId::from_random([1; 20]),
        members,
    };
    let mut catalog = Catalog::default();
    let name = JournalName::parse("a").unwrap();
    catalog.apply(&CatalogChange::Create(name, Quota::default()));
    catalog.apply(&CatalogChange::Seed(1, seed));
    Survey {
        catalog: Arc::new(catalog),
        voters,
    }
}

fn plan(third: (u64, NodeReport)) -> Plan {
    survey(&[(1, Joined), (2, Joined), third]).plan(1)
}

#[test]
fn a_silent_member_stays_and_a_new_node_is_waited_for() {
    assert_eq!(plan((3, Joined)), Plan::Done);
    assert_eq!(plan((3, NoResponse)), Plan::Done);
    assert_eq!(plan((4, NoResponse)), Plan::Wait("n4 does not answer".into()));
    assert_eq!(
        plan((3, NoCopy)),
        Plan::Wait("n3 has no copy of the journal yet".into())
    );
}

#[test]
fn h06_a_copy_that_was_made_again_joins_as_a_new_member() {
    for node in [3, 4] {
        let Plan::Align(step) = plan((node, Empty(99))) else {
            panic!("node {node}")
        };
        assert!(step.voters.iter().map(|m| m.node_id).eq([11, 12, 99]));
        assert_eq!(step.leader.node_id, 13);
        let [(address, join)] = &step.joins[..] else {
            panic!("{step:?}")
        };
        assert_eq!((address, &*join.cluster_id), (&format!("h:{node}"), "recovered"));
    }
}

#[test]
fn a_new_journal_needs_a_majority_and_counts_the_absent() {
    let first = |second| survey(&[(1, Empty(9)), (2, second), (3, NoResponse)]).first_voters(1);
    assert_eq!(first(NoCopy), None);
    assert_eq!(
        first(Empty(8)),
        Some(vec![member(2, 8), member(1, 9), member(3, 103)])
    );
}

#[test]
fn a_journal_with_a_placeholder_that_no_copy_can_claim_is_not_done() {
    let mut survey = survey(&[(1, Joined), (2, Joined), (3, NoResponse)]);
    survey.voters[2].member = member(3, 13);
    assert_eq!(survey.plan(1), Plan::Wait("n3 does not answer".into()));
}

#[test]
fn a_silent_new_node_does_not_hold_up_the_repair_of_another() {
    let plan = |third| survey(&[(1, Joined), (2, Joined), (3, third), (4, NoResponse)]).plan(1);
    assert!(matches!(plan(Empty(99)), Plan::Align(step) if step.voters.len() == 3));
    assert_eq!(plan(Joined), Plan::Wait("n4 does not answer".into()));
}

#[test]
fn former_voters_never_become_the_majority_of_a_journal() {
    let must_wait = |first, second, leaving| {
        survey(&[(1, first), (2, second), (4, Empty(99))])
            .journal_depending_on(NodeId::new(leaving).unwrap())
            .is_some()
    };
    assert!(must_wait(Joined, Joined, 2), "3 has left already");
    assert!(!must_wait(Joined, Joined, 4));
    assert!(!must_wait(Joined, NoResponse, 2), "a dead node can be replaced");
    assert!(
        must_wait(Empty(98), NoResponse, 2),
        "nobody else knows the journal"
    );
}

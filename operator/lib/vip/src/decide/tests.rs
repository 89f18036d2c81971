use super::Decision::{Announce, Drop, Keep};
use super::Vote::{Abstain as A, Elsewhere as E, Here as H, Silent as S};
use super::*;
use proptest::prelude::*;
use redoubt_types::JournalName;
use redoubt_types::limits::LEASE;

fn at(ms: u64) -> BootTime {
    BootTime::new(Duration::from_millis(ms))
}

fn situation(votes: &[Vote], is_present: bool) -> AddressState {
    AddressState {
        master_location: count_votes(votes),
        has_link: true,
        is_present,
        announced_at: Some(at(0)),
        overlap_end: None,
    }
}

#[test]
fn the_votes_decide_whether_a_host_keeps_or_adds_the_address() {
    // Each row has a name, the votes, the decision of a host that has the address, and the decision of a host that lacks it.
    let rows: &[(&str, &[Vote], Decision, Decision)] = &[
        ("this host serves", &[H, H, H], Keep, Announce),
        ("another host serves", &[E, E, E], Drop, Drop),
        ("the leader was killed", &[H, H, A], Keep, Announce),
        ("the leader hangs", &[H, H, S], Keep, Announce),
        ("one Sentinel disagrees", &[H, H, E], Keep, Announce),
        ("one Sentinel lags", &[H, E, E], Drop, Drop),
        ("the whole quorum restarts", &[A, A, A], Keep, Drop),
        ("its first node is back", &[H, A, A], Keep, Drop),
        ("that node names another", &[E, A, A], Drop, Drop),
        ("one is down and one hangs", &[H, A, S], Keep, Drop),
        ("all connections are half-open", &[S, S, S], Drop, Drop),
        ("cut off with a minority", &[H, S, S], Drop, Drop),
        ("cut off with a dead node", &[A, S, S], Drop, Drop),
        ("a failover may have a majority", &[H, E, S], Drop, Drop),
        ("two of five are cut off", &[H, H, H, S, S], Keep, Announce),
        ("three of five are cut off", &[H, H, S, S, S], Drop, Drop),
        ("four are split evenly", &[H, H, S, S], Keep, Drop),
        ("the only node restarts", &[A], Keep, Drop),
        ("there is nobody to ask", &[], Drop, Drop),
    ];
    for &(name, votes, holder, other) in rows {
        let decisions = [true, false].map(|is_present| decide(situation(votes, is_present), at(1)));
        assert_eq!(decisions, [holder, other], "{name}");
    }
}

#[test]
fn the_link_and_the_last_announcement_affect_the_decision() {
    // Each row has a name, the vote, `has_link`, `is_present`, the milliseconds since the last announcement, and the expected decision.
    let rows = [
        ("just announced", H, true, true, Some(999), Keep),
        ("a second later", H, true, true, Some(1000), Announce),
        ("after a suspension", H, true, true, Some(600_000), Announce),
        ("the link is down", H, false, true, Some(1), Drop),
        ("down and undecided", A, false, true, Some(1), Drop),
        ("the link is back", H, true, false, Some(1), Announce),
        ("found at start", A, true, true, None, Keep),
        ("found and confirmed", H, true, true, None, Announce),
    ];
    for (name, vote, has_link, is_present, ago, expected) in rows {
        let situation = AddressState {
            has_link,
            announced_at: ago.map(|_| at(0)),
            ..situation(&[vote], is_present)
        };
        assert_eq!(decide(situation, at(ago.unwrap_or(0))), expected, "{name}");
    }
}

#[test]
fn after_a_handover_the_address_stays_unannounced_until_the_overlap_ends() {
    /// The time of a round in milliseconds, its vote, and the expected decision.
    type Round = (u64, Vote, Decision);
    let rows: &[(&str, &[Round])] = &[
        ("a handover", &[(0, E, Keep), (699, E, Keep), (700, E, Drop)]),
        (
            "the voters restart",
            &[(0, E, Keep), (500, A, Keep), (700, A, Drop)],
        ),
        ("the host is cut off", &[(0, E, Keep), (100, S, Drop)]),
        (
            "the master returns",
            &[(0, E, Keep), (100, H, Announce), (900, A, Keep)],
        ),
    ];
    for plain in [
        MasterQuery::Sentinel("cache".into()),
        MasterQuery::Store("cache".into()),
    ] {
        let end = overlap_end(&plain, None, MasterLocation::Elsewhere, at(0));
        assert_eq!(end, None, "{plain:?}");
    }
    let cell = MasterQuery::Writer(JournalName::parse("orders").unwrap());
    for &(name, rounds) in rows {
        let mut end = None;
        for &(ms, vote, expected) in rounds {
            end = overlap_end(&cell, end, count_votes(&[vote]), at(ms));
            let holder = AddressState {
                announced_at: None,
                overlap_end: end,
                ..situation(&[vote], true)
            };
            assert_eq!(decide(holder, at(ms)), expected, "{name}, at {ms} ms");
            let is_present = false;
            assert!(vote == H || decide(AddressState { is_present, ..holder }, at(ms)) == Drop);
        }
    }
}

#[test]
fn silence_is_noticed_within_a_lease() {
    for lease in [LEASE, LEASE * 10] {
        assert!(is_recent(at(0), at(0).plus(lease * 3 / 4), lease));
        assert!(!is_recent(at(0), at(0).plus(lease - COUNT_VOTES_EVERY), lease));
    }
    let is_between_polls = is_recent(at(0), at(900), Duration::from_millis(100));
    assert!(is_between_polls, "a short lease must not make the address flap");
}

/// The host that a voter names as the master (`None` if the voter is down), and whether each of the two hosts can reach the voter.
type Voter = (Option<usize>, [bool; 2]);

fn voters() -> impl Strategy<Value = Vec<Voter>> {
    let reaches = prop::array::uniform2(prop::bool::weighted(0.7));
    prop::collection::vec((prop::option::weighted(0.8, 0..2usize), reaches), 1..8)
}

fn holds_address(host: usize, voters: &[Voter], is_present: bool) -> bool {
    let vote = |(named, reaches): &Voter| match named {
        _ if !reaches[host] => S,
        None => A,
        Some(named) if *named == host => H,
        Some(_) => E,
    };
    let votes: Vec<_> = voters.iter().map(vote).collect();
    decide(situation(&votes, is_present), at(1)) != Drop
}

proptest! {
    #[test]
    fn no_partition_makes_a_second_holder(voters in voters(), was_present: bool) {
        prop_assert!(!(holds_address(0, &voters, was_present) && holds_address(1, &voters, false)));
    }

    #[test]
    fn the_address_goes_even_if_an_unreachable_majority_names_another_host(voters in voters()) {
        let against = voters.iter().filter(|(named, _)| *named == Some(1)).count();
        prop_assert!(against * 2 <= voters.len() || !holds_address(0, &voters, true));
    }

    #[test]
    fn stopping_voters_never_moves_the_address(running in prop::collection::vec(any::<bool>(), 1..8)) {
        let voters: Vec<Voter> = running.iter().map(|runs| (runs.then_some(0), [true; 2])).collect();
        prop_assert!(holds_address(0, &voters, true) && !holds_address(1, &voters, false));
    }
}

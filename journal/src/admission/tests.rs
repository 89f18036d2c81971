//! Tests admission in two ways. A property test compares it with a model that keeps every byte. The other tests apply fixed sequences of
//! commands, such as the sequences that the hazards describe.

use super::AdmissionOutcome::{Admitted, Adopted, Done, Duplicate};
use super::outcome::Granted;
use super::*;
use bytes::Bytes;
use proptest::prelude::*;
use redoubt_types::{
    Base, BaseName, Chain, ClusterId, Db, Epoch, HolderId, Lineage, LineageStep, Offset, ReplId, RunId,
    WallTime, payload_crc,
};
use std::time::Duration;

const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";
const SELECT: &[u8] = b"*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n";

fn replid(n: u8) -> ReplId {
    ReplId::from_random([n; 20])
}

fn holder(n: u64) -> HolderId {
    HolderId::new(n).unwrap()
}

fn epoch(n: u64) -> Epoch {
    Epoch::new(n).unwrap()
}

fn new_journal() -> Admission {
    let mut a = Admission::new();
    let genesis = Genesis {
        cluster: ClusterId::new([1; 16]),
        replid: replid(0),
    };
    assert_eq!(a.apply(&Command::Genesis(genesis)), Done);
    a
}

fn acquire(a: &mut Admission, n: u64, seen_renewals: u64) -> AdmissionOutcome {
    a.apply(&Command::Acquire(Acquire {
        holder: holder(n),
        name: format!("cell-{n}"),
        lease: Duration::from_secs(3),
        seen_renewals,
        sent: WallTime::from_ms(1),
    }))
}

fn claim(a: &mut Admission, n: u64) -> Granted {
    let seen = a.renewals();
    match acquire(a, n, seen) {
        AdmissionOutcome::Granted(g) => *g,
        other => panic!("{other:?}"),
    }
}

fn append_at(e: u64, start: Offset, chain: Chain, payload: &[u8]) -> Command {
    Command::Append(AppendEntry {
        epoch: epoch(e),
        replid: replid(0),
        start,
        chain,
        payload_crc: payload_crc(payload),
        captured: WallTime::from_ms(1),
        payload: Bytes::copy_from_slice(payload),
    })
}

fn next(a: &Admission, e: u64, payload: &[u8]) -> Command {
    let p = a.position();
    append_at(e, p.pending_end, p.pending_chain, payload)
}

fn is_admitted(v: &AdmissionOutcome) -> bool {
    matches!(v, Admitted { .. })
}

/// Returns a journal whose writer is holder 1, in epoch 1.
fn journal_with_writer() -> Admission {
    let mut journal = new_journal();
    claim(&mut journal, 1);
    journal
}

#[track_caller]
fn assert_admits(a: &mut Admission, e: u64, payload: &[u8]) {
    assert!(is_admitted(&a.apply(&next(a, e, payload))));
}

#[track_caller]
fn refusal(outcome: AdmissionOutcome) -> Refused {
    match outcome {
        AdmissionOutcome::Refused(refused) => refused,
        other => panic!("{other:?}"),
    }
}

fn renew(a: &mut Admission, e: u64, n: u64) -> AdmissionOutcome {
    a.apply(&Command::Renew {
        epoch: epoch(e),
        holder: holder(n),
        sent: WallTime::from_ms(5),
    })
}

#[test]
fn h01_an_append_applied_after_a_new_claim_is_refused() {
    let mut a = journal_with_writer();
    let proposed = next(&a, 1, SET);
    let granted = claim(&mut a, 2);
    assert!(matches!(refusal(a.apply(&proposed)), Refused::Fenced { .. }));
    assert_eq!(
        a.position(),
        granted.position,
        "the tail that the claim was told is final"
    );
}

#[test]
fn h01_an_append_after_a_dropped_proposal_is_refused() {
    let mut a = journal_with_writer();
    let first = next(&a, 1, SET);
    let second = append_at(1, Offset::new(SET.len() as u64), Chain::EMPTY.extend(SET), SET);
    assert!(matches!(refusal(a.apply(&second)), Refused::Mismatch { .. }));
    assert!(is_admitted(&a.apply(&first)) && is_admitted(&a.apply(&second)));
}

#[test]
fn h01_a_claim_is_refused_if_an_append_renewed_the_lease() {
    let mut a = journal_with_writer();
    let seen = a.renewals();
    assert_admits(&mut a, 1, SET);
    assert_eq!(refusal(acquire(&mut a, 2, seen)), Refused::LeaseRenewed);
    assert_eq!(a.writer().unwrap().epoch, epoch(1));
}

#[test]
fn h01_of_two_claims_in_flight_only_one_is_granted() {
    let mut a = new_journal();
    let seen = a.renewals();
    assert!(matches!(acquire(&mut a, 1, seen), AdmissionOutcome::Granted(_)));
    assert_eq!(refusal(acquire(&mut a, 2, seen)), Refused::LeaseRenewed);
}

#[test]
fn h02_a_retry_is_known_by_epoch_and_chain_not_by_offset() {
    let mut a = journal_with_writer();
    let lost = next(&a, 1, SET);
    assert!(is_admitted(&a.apply(&lost)));
    let renewals = a.renewals();
    assert!(matches!(a.apply(&lost), Duplicate { .. }));
    assert_eq!(a.renewals(), renewals, "a retry's success renews no lease");

    let mut other = SET.to_vec();
    other[SET.len() - 3] = b'w';
    let same_place = append_at(1, Offset::ZERO, Chain::EMPTY, &other);
    assert!(matches!(refusal(a.apply(&same_place)), Refused::Mismatch { .. }));

    claim(&mut a, 2);
    assert!(
        matches!(refusal(a.apply(&lost)), Refused::Fenced { .. }),
        "a dead writer's retry"
    );
    let as_new_epoch = append_at(2, Offset::ZERO, Chain::EMPTY, SET);
    assert!(
        matches!(refusal(a.apply(&as_new_epoch)), Refused::Mismatch { .. }),
        "of another epoch"
    );
}

#[test]
fn h02_a_retry_cut_differently_is_known_by_its_ends() {
    let mut a = journal_with_writer();
    for _ in 0..3 {
        assert_admits(&mut a, 1, SET);
    }
    let three = SET.repeat(3);
    assert!(matches!(
        a.apply(&append_at(1, Offset::ZERO, Chain::EMPTY, &three)),
        Duplicate { .. }
    ));
    let odd = &three[..SET.len() + 5];
    assert!(matches!(
        a.apply(&append_at(1, Offset::ZERO, Chain::EMPTY, odd)),
        AdmissionOutcome::Refused(_)
    ));
}

#[test]
fn h03_a_transaction_joins_only_with_its_last_fragment() {
    let mut a = journal_with_writer();
    let transaction = [MULTI, SELECT, SET, EXEC].concat();
    for (cut, whole) in [(0..20, false), (20..50, false), (50..transaction.len(), true)] {
        let fragment = next(&a, 1, &transaction[cut]);
        let Admitted { tail, frame, .. } = a.apply(&fragment) else {
            panic!()
        };
        assert_eq!(frame.whole, whole);
        assert_eq!(tail.get(), if whole { transaction.len() as u64 } else { 0 });
    }
    assert_eq!((a.position().groups, a.position().db.get()), (1, 3));
}

#[test]
fn h03_a_claim_discards_an_unfinished_transaction_and_its_later_fragments() {
    let mut a = journal_with_writer();
    let transaction = [MULTI, SET, EXEC].concat();
    let first = next(&a, 1, &transaction[..25]);
    a.apply(&first);
    let rest = next(&a, 1, &transaction[25..]);
    let g = claim(&mut a, 2);
    assert_eq!(
        (g.position.tail, g.position.pending_end),
        (Offset::ZERO, Offset::ZERO)
    );
    assert!(matches!(refusal(a.apply(&rest)), Refused::Fenced { .. }));
    let rest_as_new = append_at(2, Offset::ZERO, Chain::EMPTY, &transaction[25..]);
    assert!(matches!(refusal(a.apply(&rest_as_new)), Refused::Framing(_)));
    assert_admits(&mut a, 2, SET);
}

#[test]
fn an_entry_never_mixes_a_whole_transaction_and_a_fragment() {
    let mut a = journal_with_writer();
    for bad in [
        [SET, &SET[..7]].concat(),
        [&SET[..7], b"x"].concat(),
        b"PING\r\n".to_vec(),
    ] {
        let append = next(&a, 1, &bad);
        assert!(
            matches!(refusal(a.apply(&append)), Refused::Framing(_)),
            "{bad:?}"
        );
    }
    assert_admits(&mut a, 1, &SET[..7]);
    let too_much = next(&a, 1, &[&SET[7..], SET].concat());
    assert!(matches!(refusal(a.apply(&too_much)), Refused::Framing(_)));
    assert_admits(&mut a, 1, &SET[7..]);
}

#[test]
fn a_released_epoch_is_fenced() {
    let mut a = journal_with_writer();
    assert_eq!(renew(&mut a, 1, 1), Done);
    assert!(
        matches!(refusal(renew(&mut a, 1, 2)), Refused::Fenced { .. }),
        "another process"
    );
    assert_eq!(
        a.apply(&Command::Release {
            epoch: epoch(1),
            holder: holder(1)
        }),
        Done
    );
    assert!(matches!(
        refusal(renew(&mut a, 1, 1)),
        Refused::Fenced { released: true, .. }
    ));
    let append = next(&a, 1, SET);
    assert!(matches!(refusal(a.apply(&append)), Refused::Fenced { .. }));
}

#[test]
fn h10_an_unused_epoch_keeps_the_last_writers_clock() {
    let mut a = journal_with_writer();
    let ahead = Command::Renew {
        epoch: epoch(1),
        holder: holder(1),
        sent: WallTime::from_ms(90_000),
    };
    assert_eq!(a.apply(&ahead), Done);
    claim(&mut a, 2);
    let granted = claim(&mut a, 3);
    assert_eq!(granted.previous.unwrap().renewed_wall, WallTime::from_ms(90_000));
}

#[test]
fn a_session_stands_at_the_tail_and_outlives_its_epoch() {
    let mut a = journal_with_writer();
    let session = Session {
        epoch: epoch(1),
        run_id: RunId::from_random([4; 20]),
        at: Offset::ZERO,
        server: "redis 7.0.15".into(),
    };
    let elsewhere = Session {
        at: Offset::new(3),
        ..session.clone()
    };
    assert!(matches!(
        refusal(a.apply(&Command::Session(elsewhere))),
        Refused::SessionNotAtTail { .. }
    ));
    assert_eq!(a.apply(&Command::Session(session.clone())), Done);
    assert_eq!(claim(&mut a, 2).session, Some(session.clone()));
    assert!(matches!(
        refusal(a.apply(&Command::Session(session))),
        Refused::Fenced { .. }
    ));
}

#[test]
fn bytes_are_taken_under_the_lineage_s_last_replid_only() {
    let mut a = journal_with_writer();
    let step = LineageStep {
        replid: replid(1),
        from: Offset::ZERO,
        epoch: Some(epoch(1)),
    };
    assert_eq!(a.apply(&Command::Lineage(step)), Done);
    assert_eq!(
        a.apply(&Command::Lineage(step)),
        Done,
        "recorded twice is recorded"
    );
    let under_old = next(&a, 1, SET);
    assert!(matches!(refusal(a.apply(&under_old)), Refused::Lineage(_)));
    assert_eq!(a.lineage().map(Lineage::len), Some(2));
}

/// One step of the random program.
#[derive(Clone, Debug)]
enum Step {
    Claim(u64),
    /// An append at the pending end. The number selects the payload.
    Append(u8),
    /// Repeats an earlier command of the log. The number counts back from the end: 0 is the last command.
    Repeat(usize),
    /// An append whose epoch is older than the current epoch, or was never granted.
    OtherEpoch(u64),
    /// An append that is correct except for its offset.
    Shifted(i8),
    Renew,
    Release,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        1 => (1u64..4).prop_map(Step::Claim),
        8 => any::<u8>().prop_map(Step::Append),
        2 => (0usize..6).prop_map(Step::Repeat),
        1 => (1u64..6).prop_map(Step::OtherEpoch),
        1 => any::<i8>().prop_map(Step::Shifted),
        1 => Just(Step::Renew),
        1 => Just(Step::Release),
    ]
}

/// Returns payload number `n`: whole transactions, or a fragment of one.
fn payload(n: u8, in_transaction: bool) -> Vec<u8> {
    let transaction = [MULTI, SELECT, SET, EXEC].concat();
    match (n % 4, in_transaction) {
        (0, false) => SET.repeat(usize::from(n / 4 % 5) + 1),
        (1, false) => [SELECT, SET].concat(),
        (_, false) => transaction[..30].to_vec(),
        (_, true) => transaction[30..].to_vec(),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    /// For any sequence of commands, the journal is the concatenation of the admitted payloads, and no byte is added twice. No payload of a
    /// fenced epoch is admitted, the tail only grows, and the chain matches the bytes.
    #[test]
    fn the_journal_equals_the_admitted_payloads(steps in prop::collection::vec(step(), 1..80)) {
        let mut a = new_journal();
        let (mut log, mut bytes, mut whole): (Vec<Command>, Vec<u8>, usize) = (Vec::new(), Vec::new(), 0);
        for step in steps {
            let before = a.position();
            let current = a.writer().map_or(0, |w| w.epoch.get());
            let in_transaction = before.pending_end != before.tail;
            let command = match step {
                Step::Claim(n) => Command::Acquire(Acquire {
                    holder: holder(n), name: String::new(), lease: Duration::from_secs(1),
                    seen_renewals: a.renewals(), sent: WallTime::default(),
                }),
                Step::Append(n) => next(&a, current.max(1), &payload(n, in_transaction)),
                Step::Repeat(n) => match log.len().checked_sub(n + 1) { Some(i) => log[i].clone(), None => continue },
                Step::OtherEpoch(n) => next(&a, n, &payload(0, in_transaction)),
                Step::Shifted(by) => {
                    let start = before.pending_end.get().wrapping_add_signed(i64::from(by)) % (1 << 40);
                    append_at(current.max(1), Offset::new(start), before.pending_chain, SET)
                }
                Step::Renew | Step::Release if current == 0 => continue,
                Step::Renew => Command::Renew { epoch: epoch(current), holder: a.writer().unwrap().holder, sent: WallTime::default() },
                Step::Release => Command::Release { epoch: epoch(current), holder: a.writer().unwrap().holder },
            };
            let outcome = a.apply(&command);
            log.push(command.clone());
            match (&outcome, &command) {
                (Admitted { end, tail, .. }, Command::Append(e)) => {
                    prop_assert_eq!(e.epoch.get(), current);
                    prop_assert_eq!(e.start.get(), bytes.len() as u64);
                    bytes.extend_from_slice(&e.payload);
                    prop_assert_eq!(end.get(), bytes.len() as u64);
                    whole = tail.get() as usize;
                }
                (Duplicate { end, .. }, Command::Append(e)) => {
                    prop_assert_eq!(e.epoch.get(), current);
                    prop_assert!(bytes[e.start.get() as usize..end.get() as usize] == e.payload[..]);
                }
                (AdmissionOutcome::Granted(g), _) => {
                    bytes.truncate(whole);
                    prop_assert_eq!(g.position.tail.get() as usize, whole);
                }
                _ => prop_assert_eq!(a.position(), before),
            }
            let p = a.position();
            prop_assert_eq!(p.pending_end.get() as usize, bytes.len());
            prop_assert_eq!(p.tail.get() as usize, whole);
            prop_assert_eq!(p.pending_chain, Chain::EMPTY.extend(&bytes));
            prop_assert_eq!(p.tail_chain, Chain::EMPTY.extend(&bytes[..whole]));
        }
        // Another node that applies the same log ends in the same state.
        let mut b = new_journal();
        for command in &log {
            b.apply(command);
        }
        prop_assert_eq!(format!("{a:?}"), format!("{b:?}"));
    }
}

/// Each hazard test in this file must fail when the matching planted bug is switched on.
#[cfg(feature = "planted-bugs")]
#[test]
fn catches_the_planted_bugs_of_admission() {
    for (test, bug) in [
        (
            "h01_a_claim_is_refused_if_an_append_renewed_the_lease",
            "h01_acquire_ignores_renewals",
        ),
        (
            "h01_of_two_claims_in_flight_only_one_is_granted",
            "h01_acquire_ignores_renewals",
        ),
        (
            "h01_an_append_after_a_dropped_proposal_is_refused",
            "h01_admit_at_proposal",
        ),
        (
            "h02_a_retry_is_known_by_epoch_and_chain_not_by_offset",
            "h02_retry_by_offset",
        ),
        (
            "h03_a_transaction_joins_only_with_its_last_fragment",
            "h03_serve_fragments",
        ),
        (
            "h22_an_empty_journal_adopts_a_server_with_data",
            "h22_adopts_over_what_is_there",
        ),
    ] {
        redoubt_env::planted::assert_catches(&format!("admission::tests::{test}"), bug);
    }
}

fn adopted(checksum: u64) -> Adopt {
    let name = BaseName {
        at: Offset::new(500),
        checksum,
    };
    Adopt {
        epoch: epoch(1),
        base: Base {
            name,
            replid: replid(7),
            chain: Chain::behind_adopted(checksum),
            groups: 0,
            db: Db::new(3),
            captured: WallTime::from_ms(1),
            bytes: 100,
            rdb_version: 11,
            server: "redis 7.2.4".into(),
            keys: 4,
            digest: 1,
        },
    }
}

#[test]
fn h22_an_empty_journal_adopts_a_server_with_data() {
    let mut a = journal_with_writer();
    let adopt = adopted(9);
    let at = adopt.base.at();
    assert_eq!(a.apply(&Command::Adopt(adopt.clone())), Adopted(at));
    assert_eq!(a.apply(&Command::Adopt(adopt.clone())), Adopted(at), "said twice");
    let position = a.position();
    assert_eq!(
        (position.tail, position.pending_end, position.groups, position.db),
        (at, at, 0, Db::new(3))
    );
    assert_eq!(a.begins(), (at, adopt.base.chain));
    assert_eq!(a.lineage().map(Lineage::last).map(|s| s.replid), Some(replid(7)));
    let entry = |start, chain| {
        let Command::Append(entry) = append_at(1, start, chain, SET) else {
            unreachable!()
        };
        Command::Append(AppendEntry {
            replid: replid(7),
            ..entry
        })
    };
    let next = a.apply(&entry(at, position.tail_chain));
    assert!(matches!(next, Admitted { frame, .. } if frame.first_txid.get() == 1 && frame.db == Db::new(3)));
    // The journal holds data now.
    for other in [adopt, adopted(10)] {
        assert!(matches!(
            a.apply(&Command::Adopt(other)),
            AdmissionOutcome::Refused(Refused::Base(_)) | Adopted(_)
        ));
        assert_ne!(a.position().tail, at, "nothing is taken back");
    }
    let snapshot = a.snapshot().expect("between two groups");
    assert_eq!(Admission::from(snapshot).begins(), a.begins());
}

#[test]
fn h22_adoption_needs_the_current_writer_and_a_valid_base() {
    let mut a = new_journal();
    assert!(matches!(
        refusal(a.apply(&Command::Adopt(adopted(9)))),
        Refused::NeverGranted(_)
    ));
    claim(&mut a, 1);
    claim(&mut a, 2);
    assert!(matches!(
        refusal(a.apply(&Command::Adopt(adopted(9)))),
        Refused::Fenced { .. }
    ));
    let current = |change: fn(&mut Base)| {
        let mut adopt = Adopt {
            epoch: epoch(2),
            ..adopted(9)
        };
        change(&mut adopt.base);
        Command::Adopt(adopt)
    };
    let corruptions: [fn(&mut Base); 3] = [
        |b| b.chain = Chain::EMPTY,
        |b| b.groups = 1,
        |b| b.name.at = Offset::ZERO,
    ];
    for corruption in corruptions {
        assert!(matches!(refusal(a.apply(&current(corruption))), Refused::Base(_)));
    }
    let start = (a.position().tail, a.position().tail_chain);
    a.apply(&append_at(2, start.0, start.1, SET));
    assert!(
        matches!(refusal(a.apply(&current(|_| ()))), Refused::Base(_)),
        "it holds a write"
    );
}

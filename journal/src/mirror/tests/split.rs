//! Tests removals, two writers, and the ways out of them (R15 to R17).

use super::{Journal, PING, pair, second};
use crate::admission::{LogEntry, RegionChange, RegionEntry};
use crate::mirror::admin::{add_mirror, check_rejoin, keep_both};
use crate::mirror::split::{give_up, has_parted, is_related, is_rival, remove};
use crate::region_link::{Link, Rival};
use prost::Message;
use redoubt_env::planted::assert_catches;
use redoubt_proto::v1;
use redoubt_types::RegionRole::{Fenced, Mirror, Source};
use redoubt_types::{ClusterId, Offset, RegionState};

impl Journal {
    fn id(&self) -> ClusterId {
        self.reading().cluster
    }

    fn commit_all<E: std::fmt::Debug>(&mut self, changes: Result<Vec<RegionChange>, E>) {
        for change in changes.unwrap() {
            assert!(self.commit(change));
        }
    }

    fn remove(&mut self, other: Option<&Journal>) {
        self.commit_all(remove(&self.0, other.map(Journal::reading).as_deref()));
    }

    fn add(&mut self, mirror: &Journal) {
        assert!(self.commit(add_mirror(&self.0, mirror.id(), &mirror.reading(), false).unwrap()));
    }

    fn sees_rival(&self, other: &Journal) -> bool {
        is_related(&self.0, &other.reading()) && is_rival(&self.0, &other.reading())
    }

    /// Takes the steps of `mirror rejoin --give-up`, and of `mirror add` if the `winner` has no partner.
    fn give_up_for(&mut self, winner: &mut Journal) {
        self.commit_all(give_up(&self.0, &winner.reading()));
        assert_eq!(self.role(), (Fenced, winner.role().1));
        assert!(self.write(PING).is_none() && !self.acquire());
        assert_eq!(give_up(&self.0, &winner.reading()), Ok(Vec::new()));
        assert_eq!(check_rejoin(&self.0, &winner.reading()), Ok(()));
        assert!(self.commit(RegionChange::Rejoin));
        if winner.0.region().partner.is_none() {
            winner.add(self);
        }
        self.read(winner);
        assert!(self.reset(winner));
        winner.read(self);
        assert_eq!((self.role().0, winner.role().0), (Mirror, Source));
    }
}

/// Returns a source that has removed its mirror, and that mirror after a promotion in which the source was silent.
fn split() -> (Journal, Journal) {
    let (mut a, mut b) = pair();
    assert!(b.copy(&a.write(PING).unwrap()));
    a.remove(None);
    assert!(b.commit(RegionChange::Remember(Some(a.id()))) && b.force() && b.acquire());
    assert!(a.write(PING).is_some() && b.write(PING).is_some());
    (a, b)
}

#[test]
fn r15_both_sources_notice_a_split_even_after_both_have_removed_each_other() {
    let (a, mut b) = split();
    assert!(a.sees_rival(&b) && b.sees_rival(&a));
    b.remove(Some(&a));
    assert!(a.sees_rival(&b) && b.sees_rival(&a));
    assert!(!a.sees_rival(&Journal::new(3)));
}

#[test]
fn r15_either_source_can_give_up_and_the_pair_can_switch_afterwards() {
    for (is_removed, keeps_promoted) in [(false, true), (true, true), (false, false), (true, false)] {
        let (a, mut b) = split();
        if is_removed {
            b.remove(None);
        }
        let (mut winner, mut loser) = if keeps_promoted { (b, a) } else { (a, b) };
        loser.give_up_for(&mut winner);
        assert_eq!(loser.0.region().has_given_up, !keeps_promoted);
        assert!(give_up(&winner.0, &loser.reading()).is_err());
        let rank = winner.role().1;
        assert!(winner.yields());
        loser.read(&winner);
        assert!(loser.role() == (Mirror, rank + 1) && loser.force());
        winner.read(&loser);
        assert_eq!(
            (loser.role(), winner.role()),
            ((Source, rank + 2), (Fenced, rank + 2))
        );
    }
}

#[test]
fn r15_only_a_mirror_that_has_seen_its_removal_becomes_independent_without_a_flag() {
    for answers in [true, false] {
        let (mut a, mut b) = pair();
        a.remove(None);
        assert!(!a.sees_rival(&b) && !has_parted(&a.0, &b.reading()));
        assert!(b.force() && a.sees_rival(&b));
        b.remove(answers.then_some(&a));
        assert_eq!(has_parted(&a.0, &b.reading()), answers);
        assert_eq!(
            (a.sees_rival(&b), b.0.region().former_partner.is_some()),
            (!answers, !answers)
        );
    }
}

#[test]
fn r15_two_journals_stay_independent_only_if_the_names_are_known_to_differ() {
    let (a, mut b) = split();
    let state = |journal: &Journal, names: &[u32], is_new_leader| {
        let mut state = journal.reading().state.clone();
        (state.master_name_crcs, state.is_new_leader) = (names.to_vec(), is_new_leader);
        state
    };
    let own = state(&b, &[1], false);
    assert!(keep_both(&own, &state(&a, &[1, 2], false)).is_err());
    assert!(keep_both(&own, &state(&a, &[], true)).is_err());
    assert!(keep_both(&state(&b, &[], true), &state(&a, &[2], false)).is_err());
    assert!(keep_both(&state(&b, &[], false), &state(&a, &[], true)).is_ok());
    b.commit_all(keep_both(&own, &state(&a, &[2], false)));
    assert!(has_parted(&a.0, &b.reading()) && b.0.region().former_partner.is_none());
}

#[test]
fn r15_a_report_of_two_writers_counts_until_it_expires_or_a_reading_overrules_it() {
    let ((a, b), mut link) = (pair(), Link::default());
    link.reported_rival = Some(Rival {
        cluster: b.id(),
        state: RegionState::default(),
        revision: a.0.region().revision,
        at: second(10),
    });
    assert!(link.rival(a.0.region(), second(15)).is_some() && link.rival(a.0.region(), second(16)).is_none());
    link.record_answer(&a.0, b.reading(), second(11), second(11));
    assert!(link.rival(a.0.region(), second(12)).is_none());
}

#[test]
fn r12_a_mirror_can_follow_a_source_whose_snapshot_has_an_earlier_rank() {
    let (mut a, mut b) = pair();
    let mut restored = Journal(a.0.clone());
    for _ in 0..2 {
        assert!(a.yields());
        b.read(&a);
        a.read(&b);
        std::mem::swap(&mut a, &mut b);
    }
    assert!(b.role() == (Mirror, 4) && b.reading().is_beyond(&restored.0));
    b.give_up_for(&mut restored);
}

#[test]
fn r16_a_journal_that_has_yielded_becomes_a_mirror_although_the_new_source_has_removed_it() {
    let (mut a, mut b) = pair();
    assert!(a.yields());
    b.read(&a);
    b.remove(None);
    // A leader of version 0.1.1 stays yielded until it is added again.
    assert!(add_mirror(&b.0, a.id(), &a.reading(), false).is_ok());
    a.read(&b);
    assert_eq!((a.role(), b.role()), ((Mirror, 2), (Source, 2)));
    b.add(&a);
}

#[test]
fn r17_a_mirror_stores_the_tail_that_it_must_reach() {
    let ((a, mut b), tail) = (pair(), Offset::new(500));
    assert!(b.commit(RegionChange::CatchUpTo(tail)));
    assert_eq!(b.reading().state.catch_up_to, Some(tail));
    assert!(b.commit(RegionChange::Fence(4)));
    assert_eq!(b.reading().state.catch_up_to, Some(tail));
    assert!(b.commit(RegionChange::Rejoin) && b.reset(&a));
    assert_eq!(b.reading().state.catch_up_to, None);
}

#[test]
fn version_0_1_1_reads_a_note_as_an_entry_of_another_revision() {
    let (id, tail) = (ClusterId::new([2; 16]), Offset::new(7));
    let pair = RegionChange::Pair {
        partner: id,
        source_rank: None,
    };
    for (note, disguise) in [
        (RegionChange::Remember(Some(id)), pair),
        (RegionChange::Remember(None), RegionChange::Unpair),
        (
            RegionChange::CatchUpTo(tail),
            RegionChange::Promote(tail, redoubt_types::Chain::from_u64(0)),
        ),
    ] {
        let encode = |revision, change| RegionEntry { revision, change }.encode();
        assert_eq!(encode(3, note), encode(3 + (1 << 63), disguise));
    }
    // No other entry may have that mark.
    let marked = v1::RegionEntry {
        revision: 1 << 63,
        change: Some(v1::region_entry::Change::Fence(2)),
    };
    assert!(LogEntry::decode(&[&[15, 1], &marked.encode_to_vec()[..]].concat().into()).is_err());
}

#[test]
fn catches_the_planted_bugs_of_a_split() {
    assert_catches(
        "r15_both_sources_notice_a_split_even_after_both_have_removed_each_other",
        "r15_forgets_the_former_partner",
    );
    assert_catches(
        "r16_a_journal_that_has_yielded_becomes_a_mirror_although_the_new_source_has_removed_it",
        "r16_yielded_ignores_a_removal",
    );
    assert_catches(
        "r17_a_mirror_stores_the_tail_that_it_must_reach",
        "r17_restart_forgets_the_catch_up",
    );
}

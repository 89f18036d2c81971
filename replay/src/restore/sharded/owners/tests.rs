mod model;

use super::*;
use redoubt_shards::{Change, Incoming, SlotRecord};
use redoubt_types::{ClusterId, WallTime};

/// The end of every stream.
const TAIL: u64 = 1000;

fn change(shard: &mut Shard, change: Change, at: u64) {
    shard.record = shard.record.changed(change, Offset::new(at)).unwrap();
}

fn shard(name: &str, slots: &str) -> Shard {
    let mut shard = Shard {
        journal: JournalName::parse(name).unwrap(),
        cluster: ClusterId::new([1; 16]),
        record: SlotRecord::default(),
        tail: Offset::new(TAIL),
    };
    change(&mut shard, Change::Create(slots.parse().unwrap()), 0);
    shard
}

/// Moves slot 0, at the offset `at` in both streams. Returns the target as it was between Give and Take.
fn move_slot(source: &mut Shard, target: &mut Shard, at: u64) -> Shard {
    let slots = Slots::from_iter([0]);
    let open = Change::Open {
        target: target.journal.clone(),
        slots: slots.clone(),
        planned: slots.clone(),
    };
    change(source, open, at);
    let incoming = Incoming {
        id: source.record.revision,
        source: source.journal.clone(),
        slots,
    };
    change(target, Change::Accept(incoming), at);
    change(source, Change::Give(WallTime::default()), at);
    let receiving = target.clone();
    change(target, Change::Take(source.record.generation + 1), at);
    change(source, Change::Close, at);
    receiving
}

/// Returns the index and offset from which slot 0 is read.
fn read(origin: Origin, cuts: &[(&Shard, u64)]) -> Result<(usize, u64), OwnerError> {
    let history = |(shard, cut): &(&Shard, u64)| History {
        shard: Shard::clone(shard),
        cut: Some(Offset::new(*cut)),
        continues: *cut < TAIL,
    };
    let moment = match cuts.iter().all(|(_, cut)| *cut == TAIL) {
        true => Moment::Tail,
        false => Moment::Time(WallTime::default()),
    };
    let parts = choose(&Vec::from_iter(cuts.iter().map(history)), origin, moment)?;
    assert_eq!(
        parts.iter().map(|part| part.slots.len()).sum::<usize>(),
        usize::from(SLOT_COUNT)
    );
    let part = parts.iter().find(|part| part.slots.contains(0)).unwrap();
    Ok((part.shard, part.at.get()))
}

#[test]
fn s16_any_two_cuts_around_a_move_give_one_whole_copy() {
    let (mut a, mut b) = (shard("d-1", "0-16383"), shard("d-2", ""));
    let receiving = move_slot(&mut a, &mut b, 100);
    for (cuts, expected) in [
        ((50, 50), (0, 50)),
        ((50, 100), (0, 50)),
        ((50, 150), (1, 150)),
        ((100, 50), (0, 100)),
        ((150, 50), (0, 100)),
        ((150, 100), (1, 100)),
        ((TAIL, TAIL), (1, TAIL)),
    ] {
        assert_eq!(
            read(Origin::Nodes, &[(&a, cuts.0), (&b, cuts.1)]),
            Ok(expected),
            "{cuts:?}"
        );
    }
    assert_eq!(
        read(Origin::Nodes, &[(&a, TAIL), (&receiving, TAIL)]),
        Ok((0, 100))
    );
}

#[test]
fn s16_a_take_at_the_cut_does_not_count_after_a_later_move() {
    let (mut a, mut b, mut c) = (shard("d-1", "0-16383"), shard("d-2", ""), shard("d-3", ""));
    move_slot(&mut a, &mut b, 100);
    move_slot(&mut b, &mut c, 200);
    assert_eq!(
        read(Origin::Nodes, &[(&a, 100), (&b, 50), (&c, 200)]),
        Ok((0, 100))
    );
    let without_b = read(Origin::Nodes, &[(&a, 100), (&c, 200)]);
    assert_eq!(without_b, Err(OwnerError::NoOwner(Slots::from_iter([0]))));
}

#[test]
fn s16_only_an_archive_has_the_time_of_a_removed_shard() {
    let (mut a, mut removed, mut again) = (shard("d-1", "0-16383"), shard("d-2", ""), shard("d-2", ""));
    move_slot(&mut a, &mut removed, 100);
    // The archive of the removed shard ends before its Give.
    let archived = removed.clone();
    move_slot(&mut removed, &mut a, 200);
    move_slot(&mut a, &mut again, 300);
    let no_owner = Err(OwnerError::NoOwner(Slots::from_iter([0])));
    assert_eq!(read(Origin::Nodes, &[(&a, 150), (&again, 0)]), no_owner);
    assert_eq!(read(Origin::Nodes, &[(&a, TAIL)]), no_owner);
    assert_eq!(read(Origin::Nodes, &[(&a, 250), (&again, 0)]), Ok((0, 250)));
    let from_archive = |x, y, z| read(Origin::Archive, &[(&a, x), (&archived, y), (&again, z)]);
    assert_eq!(from_archive(150, 150, 0), Ok((1, 150)));
    // Nothing shows whether the Take at the cut came before the moment.
    assert_eq!(from_archive(200, TAIL, 0), Ok((1, TAIL)));
    assert_eq!(from_archive(201, TAIL, 0), Ok((0, 201)));
    assert_eq!(from_archive(TAIL, TAIL, TAIL), Ok((2, TAIL)));
}

#[test]
fn s16_two_owners_and_two_histories_are_refused() {
    let (a, mut b) = (shard("d-1", "0-16383"), shard("d-2", "0"));
    change(&mut b, Change::Assign(Slots::from_iter([0]), 3), 100);
    assert_eq!(
        read(Origin::Nodes, &[(&a, 50), (&b, 50)]),
        Err(OwnerError::TwoOwners(Slots::from_iter([0])))
    );
    assert_eq!(read(Origin::Nodes, &[(&a, 150), (&b, 150)]), Ok((1, 150)));
    let recovered = read(Origin::Archive, &[(&a, TAIL), (&b, TAIL), (&b, TAIL)]);
    assert_eq!(recovered, Err(OwnerError::TwoHistories(b.journal)));
}

#[test]
fn s16_forgotten_transfers_matter_only_if_no_other_shard_owns_the_slot() {
    let (mut a, mut b) = (shard("d-1", "0-16383"), shard("d-2", ""));
    move_slot(&mut a, &mut b, 100);
    move_slot(&mut b, &mut a, 200);
    (b.record.transfers, b.record.transfers_from) = (Vec::new(), Offset::new(200));
    assert_eq!(read(Origin::Archive, &[(&a, 50), (&b, 50)]), Ok((0, 50)));
    let unknown = read(Origin::Archive, &[(&a, 150), (&b, 150)]);
    assert_eq!(unknown, Err(OwnerError::TooOld(Slots::from_iter([0]), b.journal)));
}

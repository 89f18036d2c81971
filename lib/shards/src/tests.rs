use crate::*;
use redoubt_types::{ClusterId, Epoch, JournalName, Offset, WallTime};

const FROZEN_AT: WallTime = WallTime::from_ms(7);

fn slots(text: &str) -> Slots {
    text.parse().unwrap()
}

fn name(number: u32) -> JournalName {
    shard_name("shop", number).unwrap()
}

fn begin(cluster: u8) -> Change {
    Change::Begin(Master {
        epoch: Epoch::new(1).unwrap(),
        cluster: ClusterId::new([cluster; 16]),
        cell: CellAddress::default(),
        link_address: "a:1".into(),
        secret: "s".into(),
    })
}

fn open() -> Change {
    Change::Open {
        target: name(2),
        slots: slots("0-9"),
        planned: slots("0-49"),
    }
}

fn incoming() -> Incoming {
    Incoming {
        id: 3,
        source: name(1),
        slots: slots("0-9"),
    }
}

/// Applies the changes to a new shard. Each change and each record must survive its message.
fn record(owned: &str, changes: &[Change]) -> SlotRecord {
    let all = [Change::Create(slots(owned)), begin(1)]
        .into_iter()
        .chain(changes.to_vec());
    all.fold(SlotRecord::default(), |record, change| {
        assert_eq!(
            wire::change_to(None, 0, change.clone())
                .change
                .and_then(wire::change_from)
                .as_ref(),
            Some(&change)
        );
        let next = record.changed(change, Offset::new(record.revision)).unwrap();
        assert_eq!(wire::record_from(wire::record_to(&next)).as_ref(), Some(&next));
        next
    })
}

fn map(source: &[Change], target: &[Change]) -> SlotMap {
    let mut map = SlotMap::default();
    for (number, record) in [(2, record("100-16383", target)), (1, record("0-99", source))] {
        assert!(map.insert(Shard {
            journal: name(number),
            cluster: ClusterId::new([1; 16]),
            record,
            tail: Offset::ZERO
        }));
    }
    map
}

#[test]
fn sets_combine_like_bits() {
    let set = |bits: u8| Slots::from_iter((0..6).filter(|slot| bits >> slot & 1 == 1));
    for (a, b) in (0..64).flat_map(|a| (0..64).map(move |b| (a, b))) {
        let (x, y) = (&set(a), &set(b));
        assert_eq!(
            [x | y, x & y, x - y, x ^ y],
            [a | b, a & b, a & !b, a ^ b].map(set)
        );
        assert_eq!(slots(&x.to_string()), *x);
    }
    for wrong in ["16384", "5-4", "-1", "1,,2", "a", "0-65535"] {
        assert!(wrong.parse::<Slots>().is_err(), "{wrong}");
    }
}

#[test]
fn s11_only_the_source_decides_and_a_given_move_is_final() {
    let outcome = |source: &[Change]| map(source, &[]).outcome(&name(2), &incoming());
    let (give, drop) = (
        Change::Give(FROZEN_AT),
        Change::Drop(DropCause::TooSlow, "why".into()),
    );
    assert_eq!(outcome(&[open()]), Outcome::Undecided);
    assert_eq!(outcome(&[open(), begin(1)]), Outcome::Dropped);
    assert_eq!(
        outcome(&[open(), drop.clone(), open(), give.clone()]),
        Outcome::Dropped
    );
    assert_eq!(
        outcome(&[open(), give.clone(), begin(1)]),
        Outcome::Given(2, FROZEN_AT)
    );
    for refused in [drop, open(), Change::Retire, Change::Accept(incoming())] {
        assert!(
            record("0-99", &[open(), give.clone()])
                .changed(refused, Offset::ZERO)
                .is_err()
        );
    }
}

#[test]
fn the_source_keeps_its_copies_until_the_target_takes_the_slots() {
    let (source, accept) = ([open(), Change::Give(FROZEN_AT)], Change::Accept(incoming()));
    let given = map(&source, &[accept.clone(), begin(1)]);
    assert!(!given.is_taken(&name(1)) && given.unowned().is_empty());
    let taken = map(&source, &[accept, Change::Take(2)]);
    assert!(taken.is_taken(&name(1)));
    assert_eq!(taken.served_by(&name(2)), slots("0-9,100-16383"));
}

#[test]
fn s16_after_a_recovery_only_the_later_owner_serves() {
    let accept = Change::Accept(incoming());
    let source_went_back = map(&[], &[accept.clone(), Change::Take(2)]);
    assert_eq!(source_went_back.served_by(&name(1)), slots("10-99"));
    assert_eq!(source_went_back.superseded(&name(1)), slots("0-9"));
    let target_went_back = map(&[open(), Change::Give(FROZEN_AT)], &[accept, begin(2)]);
    assert_eq!(target_went_back.unowned(), slots("0-9"));
    let tie = map(&[], &[Change::Assign(slots("5"), 1)]);
    assert_eq!(tie.contested(), slots("5"));
    assert!(!tie.served_by(&name(1)).contains(5) && !tie.served_by(&name(2)).contains(5));
}

#[test]
fn old_transfers_are_forgotten() {
    let disown = |record: SlotRecord, slot| {
        record
            .changed(
                Change::Disown(Slots::from_iter([slot])),
                Offset::new(u64::from(slot)),
            )
            .unwrap()
    };
    let record = (0..1100_u16).fold(record("0-16383", &[]), disown);
    assert_eq!(
        (record.transfers.len(), record.transfers_from),
        (1024, Offset::new(75))
    );
}

//! The shard owns the slots of the keys `a` and `b`.

use super::*;
use crate::cell::shard::first_key::tests::table;
use crate::test_support::encoded;

const START: Offset = Offset::new(100);

fn slots(keys: &[&str]) -> Slots {
    keys.iter().map(|key| slot_of(key.as_bytes())).collect()
}

fn guard() -> SlotGuard {
    SlotGuard::new(table(), START, slots(&["a", "b"]))
}

#[test]
fn s19_only_the_last_byte_of_a_foreign_write_fails_wherever_the_stream_is_cut() {
    let earlier = encoded("RESTORE {c}0 0 x");
    let allowed = [
        "PING",
        "MULTI",
        "SET a c",
        "EXEC",
        "DEL c",
        "RESTORE c 0 x",
        "FLUSHALL SYNC",
    ];
    let allowed = allowed.map(encoded).concat();
    for write in [
        "SET c a",
        "set\0x c a",
        "RESTORE c 0 x",
        "RESTORE-ASKING {c}2 0 x",
        "XGROUP CREATE c a 0",
        "MSETEX 1 c a",
    ] {
        let stream = [&earlier[..], &allowed, &encoded(write)].concat();
        let (last, bytes) = stream.split_last().unwrap();
        for size in 1..=bytes.len() {
            let (mut guard, mut offset) = (guard(), Offset::new(START.get() - earlier.len() as u64));
            guard.copies = ["c".into(), "{c}2".into()].into();
            for chunk in bytes.chunks(size) {
                assert_eq!(guard.feed(offset, chunk), Ok(()), "{write} in pieces of {size}");
                offset = offset.advance(chunk.len() as u64);
            }
            assert_eq!(
                guard.feed(offset, &[*last]),
                Err(Refusal::ForeignSlot(slot_of(b"c"))),
                "{write}"
            );
            assert!(guard.feed(offset, &[]).is_err());
        }
    }
}

#[test]
fn s19_a_late_write_repeats_the_last_round_or_fails() {
    let (mut guard, write) = (guard(), encoded("VADD b FP32 v e"));
    guard.begin_last_round(slots(&["b"]));
    guard.feed(START, &write).unwrap();
    assert!(!guard.seal());
    guard.begin_last_round(slots(&["b"]));
    let others = ["DEL b", "SET a 1"].map(encoded).concat();
    guard
        .feed(START, &[&others, &write[..write.len() - 1]].concat())
        .unwrap();
    assert!(guard.seal());
    assert_eq!(guard.feed(START, b"\n"), Err(Refusal::ForeignSlot(slot_of(b"b"))));
}

#[test]
fn a_large_value_is_not_kept() {
    let mut guard = guard();
    guard
        .feed(START, b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$900000\r\nxx")
        .unwrap();
    assert_eq!(guard.unparsed.len(), 0);
}

#[test]
fn the_deletion_of_a_whole_slot_fails() {
    for line in ["CLUSTER FLUSHSLOT 3300", "trimslots RANGES 1 0 9"] {
        assert_eq!(guard().feed(START, &encoded(line)), Err(Refusal::SlotDeletion));
    }
}

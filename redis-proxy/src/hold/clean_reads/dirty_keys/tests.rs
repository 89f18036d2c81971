use super::*;
use crate::hold::clean_reads::command_keys;
use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use redoubt_resp::stream::encode_command;
use std::collections::BTreeMap;

fn head(words: &[&str]) -> RequestHead {
    let args: Vec<Bytes> = words
        .iter()
        .map(|w| Bytes::copy_from_slice(w.as_bytes()))
        .collect();
    let arg_count = args.len();
    RequestHead { args, arg_count }
}

fn keys(words: &[&str]) -> ReadKeys {
    ReadKeys::of(&head(&[&["GET"], words].concat())).unwrap()
}

fn encode_transaction(commands: &[&[&str]]) -> Vec<u8> {
    let mut out = BytesMut::new();
    for command in commands {
        let args: Vec<&[u8]> = command.iter().map(|w| w.as_bytes()).collect();
        encode_command(&args, &mut out);
    }
    out.to_vec()
}

fn offset(n: u64) -> Offset {
    Offset::new(n)
}

#[test]
fn h21_a_key_is_clean_when_its_last_effect_is_committed() {
    let command_table = command_keys::tests::sample_commands();
    let mut dirty_keys = DirtyKeys::new(offset(10));
    assert_eq!(dirty_keys.indexed(), offset(10));
    dirty_keys.index_transaction(
        Some(&encode_transaction(&[&["SET", "a", "1"]])),
        offset(50),
        Some(&command_table),
    );
    dirty_keys.index_transaction(
        Some(&encode_transaction(&[&["SET", "b", "1"]])),
        offset(90),
        Some(&command_table),
    );
    assert_eq!(dirty_keys.indexed(), offset(90));
    assert!(!dirty_keys.are_clean(&keys(&["a"]), offset(49)));
    assert!(dirty_keys.are_clean(&keys(&["a"]), offset(50)));
    assert!(!dirty_keys.are_clean(&keys(&["b"]), offset(50)));
    assert!(
        !dirty_keys.are_clean(&keys(&["a", "b"]), offset(50)),
        "each of them counts"
    );
    assert!(
        dirty_keys.are_clean(&keys(&["c"]), offset(10)),
        "nothing touched it"
    );
}

#[test]
fn h03_keys_are_dirty_until_their_whole_transaction_is_committed() {
    let command_table = command_keys::tests::sample_commands();
    let mut dirty_keys = DirtyKeys::new(offset(0));
    let bytes = encode_transaction(&[&["MULTI"], &["SET", "a", "1"], &["SET", "b", "1"], &["EXEC"]]);
    dirty_keys.index_transaction(Some(&bytes), offset(bytes.len() as u64), Some(&command_table));
    assert!(!dirty_keys.are_clean(&keys(&["a"]), offset(bytes.len() as u64 - 1)));
    assert!(dirty_keys.are_clean(&keys(&["a"]), offset(bytes.len() as u64)));
}

#[test]
fn h21_an_unclear_effect_touches_every_key() {
    let command_table = command_keys::tests::sample_commands();
    let set = encode_transaction(&[&["SET", "a", "1"]]);
    let with_unclear = encode_transaction(&[&["MULTI"], &["SET", "a", "1"], &["FLUSHALL"], &["EXEC"]]);
    for (bytes, commands) in [
        (Some(&encode_transaction(&[&["FLUSHALL"]])), Some(&command_table)),
        (Some(&with_unclear), Some(&command_table)),
        (None, Some(&command_table)),
        (Some(&set), None),
    ] {
        let mut dirty_keys = DirtyKeys::new(offset(0));
        dirty_keys.index_transaction(bytes.map(Vec::as_slice), offset(50), commands);
        assert!(!dirty_keys.are_clean(&keys(&["z"]), offset(49)), "{bytes:?}");
        assert!(dirty_keys.are_clean(&keys(&["z"]), offset(50)));
    }
}

#[test]
fn a_read_with_an_incomplete_head_is_never_clean() {
    let mut partial = head(&["MGET", "a", "b"]);
    partial.arg_count = 3;
    assert!(ReadKeys::of(&partial).is_some());
    partial.arg_count = 4;
    assert_eq!(ReadKeys::of(&partial), None);
    assert!(ReadKeys::of(&head(&["PING"])).is_some());
}

#[test]
fn a_long_key_is_identified_by_its_start() {
    let command_table = command_keys::tests::sample_commands();
    let long = "k".repeat(REQUEST_HEAD_ARG_BYTES_MAX + 500);
    let mut dirty_keys = DirtyKeys::new(offset(0));
    dirty_keys.index_transaction(
        Some(&encode_transaction(&[&["SET", &long, "1"]])),
        offset(9),
        Some(&command_table),
    );
    assert!(!dirty_keys.are_clean(&keys(&[&long[..REQUEST_HEAD_ARG_BYTES_MAX]]), offset(8)));
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_reads_that_do_not_ask_for_their_keys() {
    redoubt_env::planted::assert_catches(
        "hold::clean_reads::dirty_keys::tests::h21_a_key_is_clean_when_its_last_effect_is_committed",
        "h21_keys_are_not_asked",
    );
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_unclear_effects_that_touch_nothing() {
    redoubt_env::planted::assert_catches(
        "hold::clean_reads::dirty_keys::tests::h21_an_unclear_effect_touches_every_key",
        "h21_unclear_touches_nothing",
    );
}

const NAMES: &[&str] = &["a", "b", "c", "d", "some longer key", ""];

/// Generates the commands of a transaction, and whether all their keys are known.
fn any_transaction() -> impl Strategy<Value = (Vec<Vec<&'static str>>, bool)> {
    let name = || prop::sample::select(NAMES);
    let command = prop_oneof![
        4 => (name(), name()).prop_map(|(k, v)| (vec!["SET", k, v], true)),
        2 => prop::collection::vec(name(), 1..6).prop_map(|args| ([&["mset"], &args[..]].concat(), true)),
        1 => name().prop_map(|c| (vec!["PUBLISH", c, "m"], true)),
        1 => Just((vec!["FLUSHALL"], false)),
        1 => name().prop_map(|k| (vec!["JSON.SET", k], false)),
    ];
    prop_oneof![
        command
            .clone()
            .prop_map(|(args, all_keys_known)| (vec![args], all_keys_known)),
        prop::collection::vec(command, 1..5).prop_map(|inner| {
            let all_keys_known = inner.iter().all(|(_, all_keys_known)| *all_keys_known);
            let inner = inner.into_iter().map(|(args, _)| args);
            let all = [vec!["MULTI"]].into_iter().chain(inner).chain([vec!["EXEC"]]);
            (all.collect(), all_keys_known)
        }),
    ]
}

proptest! {
    /// Compares the index with a full list of touched keys. A key must be dirty exactly when it has an uncommitted effect.
    #[test]
    fn h21_keys_that_are_reported_clean_are_clean(
        transactions in prop::collection::vec(any_transaction(), 1..30),
        committed in 0u64..3000,
        read_keys in prop::collection::vec(prop::sample::select(NAMES), 1..8),
    ) {
        let command_table = command_keys::tests::sample_commands();
        let (mut dirty_keys, mut end) = (DirtyKeys::new(offset(0)), 0);
        let (mut last, mut everything) = (BTreeMap::<&str, u64>::new(), 0);
        for (commands, all_keys_known) in &transactions {
            let slices: Vec<&[&str]> = commands.iter().map(Vec::as_slice).collect();
            let bytes = encode_transaction(&slices);
            end += bytes.len() as u64;
            dirty_keys.index_transaction(Some(&bytes), offset(end), Some(&command_table));
            for command in commands.iter().filter(|c| c[0] == "SET" || c[0] == "mset") {
                last.extend(command[1..].iter().map(|name| (*name, end)));
            }
            if !all_keys_known {
                everything = end;
            }
        }
        let dirty = everything > committed
            || read_keys.iter().any(|name| last.get(name).is_some_and(|end| *end > committed));
        prop_assert_eq!(dirty_keys.are_clean(&keys(&read_keys), offset(committed)), !dirty);
    }
}

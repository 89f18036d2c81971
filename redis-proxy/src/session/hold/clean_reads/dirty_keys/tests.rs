use super::*;
use crate::protocol::command_keys::tests::sample_commands;
use crate::test_support::{command, encoded, offset};
use bytes::Bytes;
use proptest::prelude::*;
use std::collections::BTreeMap;

fn head(words: &[&str]) -> RequestHead {
    let args: Vec<Bytes> = words.iter().map(|w| w.to_string().into()).collect();
    let arg_count = args.len();
    RequestHead::new(args, arg_count)
}

fn keys(words: &[&str]) -> ReadKeys {
    ReadKeys::of(&head(&[&["GET"], words].concat())).unwrap()
}

fn encode_transaction(commands: &[&[&str]]) -> Vec<u8> {
    let encode = |words: &&[&str]| command(&words.iter().map(|w| w.as_bytes()).collect::<Vec<_>>());
    commands.iter().flat_map(encode).collect()
}

#[test]
fn h21_a_key_is_clean_when_its_last_effect_is_committed() {
    let table = sample_commands();
    let mut index = DirtyKeys::new(offset(10));
    assert_eq!(index.indexed(), offset(10));
    index.index_transaction(Some(&encoded("SET a 1")), offset(50), Some(&table));
    index.index_transaction(Some(&encoded("SET b 1")), offset(90), Some(&table));
    assert_eq!(index.indexed(), offset(90));
    assert!(!index.are_clean(&keys(&["a"]), offset(49)));
    assert!(index.are_clean(&keys(&["a"]), offset(50)));
    assert!(!index.are_clean(&keys(&["b"]), offset(50)));
    assert!(
        !index.are_clean(&keys(&["a", "b"]), offset(50)),
        "each of them counts"
    );
    assert!(index.are_clean(&keys(&["c"]), offset(10)), "nothing touched it");
}

#[test]
fn h03_keys_are_dirty_until_their_whole_transaction_is_committed() {
    let table = sample_commands();
    let mut index = DirtyKeys::new(offset(0));
    let bytes = encode_transaction(&[&["MULTI"], &["SET", "a", "1"], &["SET", "b", "1"], &["EXEC"]]);
    index.index_transaction(Some(&bytes), offset(bytes.len() as u64), Some(&table));
    assert!(!index.are_clean(&keys(&["a"]), offset(bytes.len() as u64 - 1)));
    assert!(index.are_clean(&keys(&["a"]), offset(bytes.len() as u64)));
}

#[test]
fn h21_an_unclear_effect_touches_every_key() {
    let table = sample_commands();
    let set = encoded("SET a 1");
    let with_unclear = encode_transaction(&[&["MULTI"], &["SET", "a", "1"], &["FLUSHALL"], &["EXEC"]]);
    for (bytes, commands) in [
        (Some(&encoded("FLUSHALL")), Some(&table)),
        (Some(&with_unclear), Some(&table)),
        (None, Some(&table)),
        (Some(&set), None),
    ] {
        let mut index = DirtyKeys::new(offset(0));
        index.index_transaction(bytes.map(Vec::as_slice), offset(50), commands);
        assert!(!index.are_clean(&keys(&["z"]), offset(49)), "{bytes:?}");
        assert!(index.are_clean(&keys(&["z"]), offset(50)));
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
    let table = sample_commands();
    let long = "k".repeat(REQUEST_HEAD_ARG_BYTES_MAX + 500);
    let mut index = DirtyKeys::new(offset(0));
    index.index_transaction(Some(&encoded(&format!("SET {long} 1"))), offset(9), Some(&table));
    assert!(!index.are_clean(&keys(&[&long[..REQUEST_HEAD_ARG_BYTES_MAX]]), offset(8)));
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_reads_that_do_not_ask_for_their_keys() {
    redoubt_env::planted::assert_catches(
        "session::hold::clean_reads::dirty_keys::tests::h21_a_key_is_clean_when_its_last_effect_is_committed",
        "h21_keys_are_not_asked",
    );
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_unclear_effects_that_touch_nothing() {
    redoubt_env::planted::assert_catches(
        "session::hold::clean_reads::dirty_keys::tests::h21_an_unclear_effect_touches_every_key",
        "h21_unclear_touches_nothing",
    );
}

const NAMES: &[&str] = &["a", "b", "c", "d", "some longer key", ""];

/// Generates the commands of a transaction, together with a flag. The flag is true if the index can determine all keys that these commands
/// change.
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
            .prop_map(|(args, is_clear)| (vec![args], is_clear)),
        prop::collection::vec(command, 1..5).prop_map(|inner| {
            let is_clear = inner.iter().all(|(_, is_clear)| *is_clear);
            let inner = inner.into_iter().map(|(args, _)| args);
            let all = [vec!["MULTI"]].into_iter().chain(inner).chain([vec!["EXEC"]]);
            (all.collect(), is_clear)
        }),
    ]
}

proptest! {
    /// Compares the index with a complete list of the keys that the transactions touch. The index must report a key as dirty if, and only
    /// if, an uncommitted write may have changed that key.
    #[test]
    fn h21_keys_that_are_reported_clean_are_clean(
        transactions in prop::collection::vec(any_transaction(), 1..30),
        committed in 0u64..3000,
        read_keys in prop::collection::vec(prop::sample::select(NAMES), 1..8),
    ) {
        let table = sample_commands();
        let (mut index, mut end) = (DirtyKeys::new(offset(0)), 0);
        let (mut last, mut everything) = (BTreeMap::<&str, u64>::new(), 0);
        for (commands, is_clear) in &transactions {
            let slices: Vec<&[&str]> = commands.iter().map(Vec::as_slice).collect();
            let bytes = encode_transaction(&slices);
            end += bytes.len() as u64;
            index.index_transaction(Some(&bytes), offset(end), Some(&table));
            for command in commands.iter().filter(|c| c[0] == "SET" || c[0] == "mset") {
                last.extend(command[1..].iter().map(|name| (*name, end)));
            }
            if !is_clear {
                everything = end;
            }
        }
        let dirty = everything > committed
            || read_keys.iter().any(|name| last.get(name).is_some_and(|end| *end > committed));
        prop_assert_eq!(index.are_clean(&keys(&read_keys), offset(committed)), !dirty);
    }
}

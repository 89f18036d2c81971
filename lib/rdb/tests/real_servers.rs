//! Tests the RDB files of real servers. Equal data has the same `meaning` (the digest of the logical content) in every encoding, and
//! different data has a different `meaning`.

use crate::common::{Server, VERSIONS, fill, filled, read};
use redoubt_rdb::RdbReader;
use std::collections::{BTreeMap, BTreeSet};

/// Asserts that the `meaning` digest does not depend on the server's encoding thresholds. The digest must also stay the same when a server
/// with different thresholds loads the file and saves it again.
fn assert_same_in_any_encoding(name: &str) {
    let rdb = filled(name, None).save();
    let summary = read(&rdb, 64 * 1024);
    let other = filled(name, Some(0)).save();
    let kind = name.split('-').next().unwrap();
    assert!(summary.server.as_ref().unwrap().starts_with(kind), "{summary:?}");
    assert!(summary.checksummed && summary.created_s.unwrap() > 1_700_000_000);
    assert_eq!(summary.bytes, rdb.len() as u64);
    assert_eq!(summary.functions, if fill::has_functions(name) { 2 } else { 0 });
    assert_eq!(summary.expires, 6);
    let keys_by_db = Vec::from_iter(summary.keys_by_db.values().copied());
    assert_eq!(keys_by_db, [summary.keys - 4, 2, 2]);
    for cut in [1, 7, 4096] {
        assert_eq!(read(&rdb, cut), summary, "cut at {cut}");
    }
    if name != "redis-6.2.5" {
        // The two files differ in their encodings, and so in size.
        let (packed, unpacked) = (rdb.len(), other.len());
        assert!(unpacked > packed * 11 / 10, "{packed} and {unpacked}");
    }
    assert_same(name, &rdb, &other);
    for (from, packed_max) in [(&rdb, Some(0)), (&rdb, Some(20)), (&other, None)] {
        let again = Server::start(name, Some(from), packed_max, &[]).save();
        assert_same(name, &rdb, &again);
    }
}

/// Asserts that two files have the same meaning. The message lists the keys that differ.
fn assert_same(name: &str, one: &[u8], other: &[u8]) {
    let (a, b) = (read(one, 1 << 20), read(other, 1 << 20));
    if a.meaning == b.meaning {
        assert_eq!((a.keys, a.expires, a.functions), (b.keys, b.expires, b.functions));
        return;
    }
    let differ = differing_keys(one, other);
    panic!("{name}: {:?} and {:?} differ in {differ:?}", a.server, b.server);
}

/// Returns the keys that differ.
fn differing_keys(one: &[u8], other: &[u8]) -> Vec<String> {
    let keys = |rdb: &[u8]| {
        let mut keys = BTreeMap::new();
        let mut reader = RdbReader::new();
        reader
            .feed_with(rdb, |k| {
                let name = format!("{}/{:.60}", k.db.get(), k.key.escape_ascii());
                assert_eq!(keys.insert(name, k.meaning), None);
            })
            .unwrap();
        keys
    };
    let (one, other) = (keys(one), keys(other));
    let all: BTreeSet<_> = one.keys().chain(other.keys()).collect();
    let differing = all.into_iter().filter(|k| one.get(*k) != other.get(*k));
    differing.cloned().collect()
}

#[test]
fn redis_6_2_is_the_same_in_any_encoding() {
    assert_same_in_any_encoding("redis-6.2.5");
}

#[test]
fn redis_7_0_is_the_same_in_any_encoding() {
    assert_same_in_any_encoding("redis-7.0");
}

#[test]
fn redis_7_2_is_the_same_in_any_encoding() {
    assert_same_in_any_encoding("redis-7.2.4");
}

#[test]
fn redis_7_4_is_the_same_in_any_encoding() {
    assert_same_in_any_encoding("redis-7.4.1");
}

#[test]
fn redis_8_2_is_the_same_in_any_encoding() {
    assert_same_in_any_encoding("redis-8.2.3");
}

#[test]
fn redis_8_6_is_the_same_in_any_encoding() {
    assert_same_in_any_encoding("redis-8.6.2");
}

#[test]
fn redis_8_8_is_the_same_in_any_encoding() {
    assert_same_in_any_encoding("redis-8.8.0");
}

#[test]
fn each_change_of_an_array_or_a_released_entry_gives_another_digest() {
    let name = "redis-8.8.0";
    let server = Server::empty(name);
    let mut seen = BTreeMap::new();
    for change in [
        "ARSET a 0 short 1 3.5 a-string-that-is-too-long-to-be-kept-inline",
        "ARSET a 0 other",
        "ARSET a 1 2",
        "ARSET a 2 4.5",
        "ARSET a 5000000000 far",
        "ARDEL a 3",
        "ARSEEK a 7",
        "ARINSERT a next",
        "XADD s 1-1 f v",
        "XADD s 2-1 f v",
        "XGROUP CREATE s g 0",
        "XGROUP CREATE s h 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "XNACK s g FAIL IDS 1 2-1",
        "XNACK s g FAIL IDS 1 1-1",
    ] {
        server.client().run(change);
        let rdb = server.save();
        let summary = read(&rdb, 1 << 20);
        assert_eq!(read(&rdb, 1), summary, "{change}");
        assert_eq!(seen.insert(summary.meaning.to_bytes(), change), None, "{change}");
    }
    let rdb = server.save();
    let loaded = Server::start(name, Some(&rdb), None, &["--array-slice-size", "256"]);
    assert_same(name, &rdb, &loaded.save());
}

#[test]
fn valkey_8_1_is_the_same_in_any_encoding() {
    assert_same_in_any_encoding("valkey-8.1.8");
}

#[test]
fn valkey_9_1_is_the_same_in_any_encoding() {
    assert_same_in_any_encoding("valkey-9.1.2");
}

#[test]
fn servers_since_7_0_give_equal_data_the_same_meaning() {
    let mut first: Option<Vec<u8>> = None;
    for name in VERSIONS.into_iter().filter(|name| fill::has_functions(name)) {
        let server = Server::empty(name);
        fill::common_data(&mut server.client());
        fill::functions(&mut server.client());
        let rdb = server.save();
        assert_same(name, first.as_ref().unwrap_or(&rdb), &rdb);
        first.get_or_insert(rdb);
    }
}

/// Commands that each change one thing that a client can see. Each must give a different digest.
const CHANGES: [&str; 24] = [
    "SET change:new 1",
    "SET change:string w",
    "APPEND change:string v",
    "PEXPIREAT change:string 4000000000001",
    "PERSIST change:expires",
    "PEXPIREAT change:expires 4000000000001",
    "RPUSH change:list c",
    "LSET change:list 0 b",
    "SADD change:set 3",
    "HSET change:hash f w",
    "HDEL change:hash g",
    "ZADD change:zset 1.5 a",
    "ZREM change:zset b",
    "XADD change:stream 9-9 a b",
    "XDEL change:stream 2-1",
    "XSETID change:stream 9-9",
    "XGROUP CREATE change:stream h 0",
    "XGROUP SETID change:stream g 1-1",
    "XCLAIM change:stream g d 0 1-1 TIME 1700000000000 RETRYCOUNT 1 JUSTID",
    "XCLAIM change:stream g c 0 2-1 TIME 1700000000000 RETRYCOUNT 1 FORCE JUSTID",
    "XACK change:stream g 1-1",
    "RENAME change:string change:string2",
    "MOVE change:string 9",
    "PFADD change:hll c",
];

/// These commands stand for changes that a master makes without replicating them. Each command changes the file's `digest`, but not its
/// `meaning`.
const NOT_REPLICATED: [&str; 4] = [
    "XGROUP SETID change:stream g 0 ENTRIESREAD 1",
    "XGROUP CREATECONSUMER change:stream g d",
    "XCLAIM change:stream g c 0 1-1 TIME 1700000000001 RETRYCOUNT 1 JUSTID",
    "XCLAIM change:stream g c 0 1-1 TIME 1700000000000 RETRYCOUNT 5 JUSTID",
];

#[test]
fn every_change_that_a_client_can_see_changes_the_digest() {
    let name = "redis-7.4.1";
    let filled = || {
        let server = Server::empty(name);
        let mut c = server.client();
        for command in [
            "SET change:string v",
            "SET change:expires v PXAT 4000000000000",
            "RPUSH change:list a b",
            "SADD change:set 1 2",
            "HSET change:hash f v g v",
            "ZADD change:zset 1 a 2 b",
            "PFADD change:hll a b",
            "XADD change:stream 1-1 a b",
            "XADD change:stream 2-1 a b",
            "XGROUP CREATE change:stream g 0",
            "XCLAIM change:stream g c 0 1-1 TIME 1700000000000 RETRYCOUNT 1 FORCE JUSTID",
        ] {
            c.run(command);
        }
        server
    };
    let rdb = filled().save();
    let unchanged = read(&rdb, 1 << 20).meaning;
    for change in NOT_REPLICATED {
        let server = filled();
        server.client().run(change);
        let changed = read(&server.save(), 1 << 20);
        assert_eq!(changed.meaning, unchanged, "{change}");
        assert_ne!(changed.digest, read(&rdb, 1 << 20).digest, "{change}");
    }
    let mut seen = BTreeMap::from([(unchanged.to_bytes(), "nothing")]);
    for change in CHANGES {
        let server = filled();
        server.client().run(change);
        let digest = read(&server.save(), 1 << 20).meaning;
        if let Some(other) = seen.insert(digest.to_bytes(), change) {
            panic!("{change:?} gives the same digest as {other:?}");
        }
    }
}

#[test]
fn a_truncated_or_damaged_file_is_refused() {
    let rdb = filled("redis-7.4.1", None).save();
    let refused = |bytes: &[u8]| {
        let mut reader = RdbReader::new();
        reader.feed(bytes).is_err() || reader.finish().is_err()
    };
    assert!(!refused(&rdb));
    for at in (0..rdb.len()).step_by(rdb.len() / 200 + 1) {
        assert!(refused(&rdb[..at]), "cut at {at} of {}", rdb.len());
        let mut damaged = rdb.clone();
        damaged[at] ^= 0x10;
        assert!(refused(&damaged), "byte {at} of {}", rdb.len());
    }
    assert!(refused(&[&rdb[..], b"x"].concat()), "something behind its end");
}

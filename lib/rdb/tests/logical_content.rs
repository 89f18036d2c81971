//! These tests cover two kinds of RDB files: files that serialize the same data in different ways, and irregular files that servers still
//! load. A file's `meaning` is the digest of its logical content.

use crate::common::{Reply, Server, read};
use redoubt_rdb::{Item, RdbReader, Sketch};
use redoubt_test_server::block_until;
use std::time::Duration;

const WITH_VECTORS: [&str; 2] = ["redis-8.2.3", "redis-8.6.2"];

#[test]
fn counting_a_hyperloglog_changes_no_meaning() {
    for name in ["redis-7.0", "valkey-9.1.2"] {
        let server = Server::empty(name);
        let mut c = server.client();
        c.run("PFADD h a b c");
        let before = read(&server.save(), 1 << 20);
        c.run("PFCOUNT h");
        let after = read(&server.save(), 1 << 20);
        assert_ne!(after.digest, before.digest, "{name} caches the count in the key");
        assert_eq!((after.meaning, after.unread.keys), (before.meaning, 0), "{name}");
        c.run("PFADD h d");
        assert_ne!(read(&server.save(), 1 << 20).meaning, before.meaning, "{name}");
    }
}

/// Writes vectors of every quantization, with and without attributes and a projection.
fn fill_vectors(server: &Server) {
    let mut c = server.client();
    for i in 0..200 {
        let vector = format!("VALUES 4 {} {} {} 1", i % 7, i * i % 11, i % 13);
        c.run(&format!("VADD q8 {vector} e{i}"));
        c.run(&format!("VADD bin {vector} e{i} BIN M 8"));
        c.run(&format!("VADD whole {vector} e{i} NOQUANT SETATTR {{\"n\":{i}}}"));
        c.run(&format!("VADD less REDUCE 2 {vector} e{i}"));
    }
    c.run("VREM q8 e17");
    c.run("VADD q8 VALUES 4 9 9 9 9 e18");
}

#[test]
fn a_vector_sets_meaning_ignores_its_search_graph() {
    for name in WITH_VECTORS {
        let (one, other) = (Server::empty(name), Server::empty(name));
        fill_vectors(&one);
        fill_vectors(&other);
        let (first, second) = (one.save(), other.save());
        let (a, b) = (read(&first, 1 << 20), read(&second, 7));
        assert_ne!(a.digest, b.digest, "{name} makes the same graph twice");
        assert_eq!((a.meaning, a.unread.keys, a.keys), (b.meaning, 0, 4), "{name}");
        let loaded = Server::start(name, Some(&first), None, &[]).save();
        assert_eq!(read(&loaded, 1 << 20).meaning, a.meaning, "{name}");
        let mut seen = std::collections::BTreeSet::from([a.meaning]);
        for change in [
            "VADD q8 VALUES 4 9 9 9 8 e18",
            "VREM bin e3",
            "VSETATTR whole e3 {\"n\":4}",
            "VSETATTR q8 e3 {}",
            "VADD less REDUCE 2 VALUES 4 1 2 3 4 new",
        ] {
            other.client().run(change);
            let meaning = read(&other.save(), 1 << 20).meaning;
            assert!(seen.insert(meaning), "{name}: {change}");
        }
    }
}

/// Returns `rdb` with its only occurrence of `from` replaced by `to`, and with a zero checksum.
fn replace_bytes(rdb: &[u8], from: &[u8], to: &[u8]) -> Vec<u8> {
    let at = Vec::from_iter((0..rdb.len()).filter(|at| rdb[*at..].starts_with(from)));
    assert_eq!(at.len(), 1, "{from:?} is there {} times", at.len());
    let at = at[0];
    let end = rdb.len() - 8;
    [&rdb[..at], to, &rdb[at + from.len()..end], &[0; 8]].concat()
}

/// Release candidates of Redis 5.0 wrote streams with a wrong length. Later servers load them and keep the wrong length, except Valkey 9.1,
/// which refuses the file.
#[test]
fn a_streams_wrong_length_is_kept_as_servers_keep_it() {
    for name in ["redis-7.0", "redis-7.4.1", "redis-8.6.2", "valkey-8.1.8"] {
        let server = Server::empty(name);
        let mut c = server.client();
        for i in 1..=3 {
            c.run(&format!("XADD stream {i}-77 field value"));
        }
        c.run("XGROUP CREATE stream g 0");
        let right = server.save();
        // These bytes are the stream's length, last id and first id.
        let header = |length| [length, 3, 0x40, 77, 1, 0x40, 77];
        let wrong = replace_bytes(&right, &header(3), &header(5));
        let summary = read(&wrong, 3);
        assert_ne!(summary.meaning, read(&right, 1 << 20).meaning, "{name}");
        let loaded = Server::start(name, Some(&wrong), None, &[]);
        assert_eq!(loaded.client().run("XLEN stream"), Reply::Number(5), "{name}");
        assert_eq!(read(&loaded.save(), 1 << 20).meaning, summary.meaning, "{name}");
    }
}

/// In the file, a module's metadata precedes its key. No module that writes metadata is available here, so the test builds the bytes as
/// Redis' source describes them. The server confirms that they are valid by loading the file.
#[test]
fn a_keys_module_metadata_does_not_change_the_meaning() {
    let name = "redis-8.6.2";
    let server = Server::empty(name);
    let mut c = server.client();
    c.run("SET key value PXAT 4000000000000");
    c.run("SET other 1");
    let plain = server.save();
    let key = b"\0\x03key\x05value";
    // The metadata has two classes, and the server may ignore both. The first class holds an unsigned number, a string and a double. The
    // second class holds a number.
    let class = |name: u8| [1, name, 0, 0];
    let first = b"\x02\x40\x63\x05\x03abc\x04\0\0\0\0\0\0\xf0\x3f\0";
    let metadata = [&[243, 2][..], &class(1), first, &class(2), &[1, 7, 0]].concat();
    let rdb = replace_bytes(&plain, key, &[&metadata[..], key].concat());
    let loaded = Server::start(name, Some(&rdb), None, &[]);
    assert_eq!(loaded.client().run("GET key"), Reply::Text(b"value".to_vec()));
    for cut in [1, 5, 1 << 20] {
        let (with, without) = (read(&rdb, cut), read(&plain, cut));
        assert_eq!((with.keys, with.unread.keys), (2, 1));
        assert_eq!(with.unread.first.unwrap().to_string(), "\"key\" of database 0");
        assert_eq!(with.meaning, without.meaning);
        assert_ne!(with.digest, without.digest);
    }
    let mut reader = RdbReader::new();
    let mut restored = 0;
    reader
        .feed_items(&rdb, |item| {
            if let Item::Key(key) = item {
                c.run("DEL copy");
                let dump = key.dump();
                assert_eq!(dump.starts_with(&metadata), key.key == b"key");
                c.call(&[&b"RESTORE"[..], b"copy", b"0", &dump]);
                restored += 1;
            }
        })
        .unwrap();
    assert_eq!(restored, 2);
}

/// A replica holds the same data as its master, so their RDB files hold the same data too. A *sketch* is a fixed-size summary of a file.
/// Comparing the two sketches is enough to name a key that differs.
#[test]
fn a_replica_matches_its_master_and_a_differing_key_is_named() {
    for name in ["redis-7.0", "redis-8.6.2", "valkey-9.1.2"] {
        let master = Server::empty(name);
        let port = master.port.to_string();
        let replica = Server::start(name, None, Some(0), &["--replicaof", "127.0.0.1", &port]);
        let mut c = master.client();
        crate::common::fill::common_data(&mut c);
        c.run("PFCOUNT hll:large");
        c.run("SET last 1");
        let mut r = replica.client();
        block_until("the replica has all", Duration::from_secs(30), || {
            r.try_call(&["GET", "last"]) == Reply::Text(b"1".to_vec())
        });
        // This changes the cached count on the replica only.
        r.run("PFCOUNT hll:small");
        let sketch = |rdb: &[u8]| {
            let mut sketch = Sketch::default();
            RdbReader::new().feed_with(rdb, |key| sketch.add(key)).unwrap();
            sketch
        };
        let replica_sketch = sketch(&replica.save());
        let differing = || sketch(&master.save()).differing(&replica_sketch, 9);
        assert_eq!(differing(), (Vec::new(), 0), "{name}");
        c.run("SELECT 3");
        c.run("APPEND here x");
        let (found, buckets) = differing();
        assert_eq!((found.len(), buckets), (1, 1), "{name}");
        let expected = "key \"here\" of database 3 has a different value, type or time to live";
        assert_eq!(found[0].to_string(), expected, "{name}");
    }
}

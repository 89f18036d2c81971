//! An ordinary client can load the contents of an RDB file into an empty server, which then holds the same data.

use crate::common::{Client, Reply, Server, VERSIONS, fill, filled, read};
use redoubt_rdb::{Item, KeyItem, RdbReader, empty_dump};

/// Writes one key to the server: field by field for a hash whose fields may expire, and otherwise with RESTORE.
fn restore_key(c: &mut Client, key: &KeyItem<'_>) {
    c.run(&format!("SELECT {}", key.db.get()));
    let expires = key.expires_at_ms.unwrap_or(0).to_string();
    if !key.fields_may_expire() {
        c.run_with("RESTORE", &[key.key, expires.as_bytes(), &key.dump(), b"ABSTTL"]);
        return;
    }
    key.each_field(|name, value, time| {
        c.call(&[&b"HSET"[..], key.key, name, value]);
        if let Some(time) = time {
            let time = time.to_string();
            c.run_with("HPEXPIREAT", &[key.key, time.as_bytes(), b"FIELDS", b"1", name]);
        }
    })
    .unwrap();
}

fn check_restore(name: &str, packed_max: Option<u32>) {
    let server = filled(name, packed_max);
    let rdb = server.save();
    let summary = read(&rdb, 1 << 20);
    let target = Server::empty(name);
    let mut c = target.client();
    let (mut reader, mut hashes) = (RdbReader::new(), 0);
    for piece in rdb.chunks(9_999) {
        let restore_item = |item: Item<'_>| match item {
            Item::Function(code) => drop(c.call(&[&b"FUNCTION"[..], b"LOAD", code])),
            Item::Key(key) => {
                hashes += u32::from(key.fields_may_expire());
                restore_key(&mut c, &key);
            }
            Item::ModuleAux => panic!("{name} has no module"),
        };
        reader.feed_items(piece, restore_item).unwrap();
    }
    let restored = read(&target.save(), 1 << 20);
    assert_eq!(restored.digest, summary.digest, "{name}");
    assert_eq!(restored.keys, summary.keys);
    assert_eq!(restored.functions, summary.functions);
    assert_eq!(hashes > 0, fill::has_field_expiry(name), "{name}");
    // A server checks a dump's RDB version before it checks the value. So the error for an empty dump shows whether the server supports
    // that version.
    let version = summary.version;
    for (version, expected_error) in [(version, "Bad data format"), (9999, "version or checksum")] {
        let probed = c.try_call(&[b"RESTORE", &b"probe"[..], b"0", &empty_dump(version)]);
        assert!(
            matches!(&probed, Reply::Error(error) if error.contains(expected_error)),
            "{name}: {probed:?}"
        );
    }
}

#[test]
fn a_client_can_restore_a_files_content_into_a_server() {
    for name in VERSIONS {
        check_restore(name, None);
    }
    for name in ["redis-7.4.1", "valkey-9.1.2"] {
        check_restore(name, Some(0));
    }
}

/// RESTORE does not check the order of an intset's members. So any client can store an unsorted intset, which then appears in every RDB
/// file that the server saves.
#[test]
fn a_restored_intset_that_is_out_of_order_leaves_the_file_readable() {
    let server = Server::empty("redis-7.0");
    let mut dump = b"\x0b\x0c\x02\0\0\0\x02\0\0\0\x05\0\x01\0\x09\0".to_vec();
    dump.extend(crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Redis, &dump).to_le_bytes());
    server.client().run_with("RESTORE", &[b"set", b"0", &dump]);
    assert_eq!(read(&server.save(), 1 << 20).unread.keys, 1);
}

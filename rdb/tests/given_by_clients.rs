//! An ordinary client can load the contents of an RDB file into an empty server, which then holds the same data.

use crate::common;
use crate::common::{Answer, Client, Server, fill, filled, read};
use redoubt_rdb::{Item, KeyItem, RdbReader, empty_dump};

/// Writes one key to the server: field by field for a hash whose fields may expire, and otherwise with RESTORE.
fn give_key(c: &mut Client, key: &KeyItem<'_>) {
    c.run(&format!("SELECT {}", key.db.get()));
    let expires = key.expires_at_ms.unwrap_or(0).to_string();
    if !key.fields_may_expire() {
        c.call(&[
            &b"RESTORE"[..],
            key.key,
            expires.as_bytes(),
            &key.dump(),
            b"ABSTTL",
        ]);
        return;
    }
    key.each_field(|name, value, time| {
        c.call(&[&b"HSET"[..], key.key, name, value]);
        if let Some(time) = time {
            let time = time.to_string();
            c.call(&[
                &b"HPEXPIREAT"[..],
                key.key,
                time.as_bytes(),
                b"FIELDS",
                b"1",
                name,
            ]);
        }
    })
    .unwrap();
}

fn given(name: &str, small: Option<u32>) {
    let server = filled(name, small);
    let rdb = server.save();
    let summary = read(&rdb, 1 << 20);
    let target = Server::start(name, None, None, &[]);
    let mut c = target.client();
    let (mut reader, mut hashes) = (RdbReader::new(), 0);
    for piece in rdb.chunks(9_999) {
        let give = |item: Item<'_>| match item {
            Item::Function(code) => drop(c.call(&[&b"FUNCTION"[..], b"LOAD", code])),
            Item::Key(key) => {
                hashes += u32::from(key.fields_may_expire());
                give_key(&mut c, &key);
            }
            Item::ModuleAux => panic!("{name} has no module"),
        };
        reader.feed_items(piece, give).unwrap();
    }
    let same = read(&target.save(), 1 << 20);
    assert_eq!(same.digest, summary.digest, "{name}");
    assert_eq!((same.keys, same.functions), (summary.keys, summary.functions));
    assert_eq!(hashes > 0, fill::has_field_expiry(name), "{name}");
    // A server checks a dump's version before its value, so the error shows whether it reads that version.
    for (version, answer) in [
        (summary.version, "Bad data format"),
        (9999, "version or checksum"),
    ] {
        let probed = c.ask(&[b"RESTORE", &b"probe"[..], b"0", &empty_dump(version)]);
        assert!(
            matches!(&probed, Answer::Error(error) if error.contains(answer)),
            "{name}: {probed:?}"
        );
    }
}

#[test]
fn what_a_file_holds_can_be_given_to_a_server_by_a_client() {
    for name in common::VERSIONS {
        given(name, None);
    }
    for name in ["redis-7.4.1", "valkey-9.1.2"] {
        given(name, Some(0));
    }
}

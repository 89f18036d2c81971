//! Fills a server with small and large values of every type, using commands whose effects do not depend on the clock.

use super::{Client, Reply};

/// Whether the server `name` supports functions. Such a server also counts how many entries were ever added to each stream.
pub(crate) fn has_functions(name: &str) -> bool {
    name != "redis-6.2.5"
}

/// Whether the server `name` supports the expiry of hash fields.
pub(crate) fn has_field_expiry(name: &str) -> bool {
    !["redis-6.2.5", "redis-7.0", "redis-7.2.4", "valkey-8.1.8"].contains(&name)
}

/// Returns incompressible bytes.
pub(crate) fn random_bytes(bytes: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8
    };
    (0..bytes).map(|_| next()).collect()
}

/// Writes data whose logical content is the same on all servers since 7.0.
pub(crate) fn common_data(c: &mut Client) {
    strings(c);
    collections(c, "small", 7);
    collections(c, "large", 1500);
    let scores = ["inf", "-inf", "-0", "0.1", "1e300", "9007199254740993", "-17"];
    for (score, member) in scores.into_iter().zip('a'..) {
        c.run(&format!("ZADD zset:odd {score} {member}"));
        c.run(&format!("ZADD zset:large {score} {member}"));
    }
    streams(c);
    hyperloglogs(c);
    for (db, expiry) in [(3, 4_000_000_000_000_u64), (15, 4_100_000_000_123)] {
        c.run(&format!("SELECT {db}"));
        c.run("SET here too");
        c.run("RPUSH list 1 2 3");
        c.run(&format!("PEXPIREAT list {expiry}"));
    }
    c.run("SELECT 0");
    for key in ["text", "list:large", "stream:large", "hash:small"] {
        c.run(&format!("PEXPIREAT {key} 4000000000000"));
    }
}

fn strings(c: &mut Client) {
    c.run("SET text hello");
    c.run("SET empty x");
    c.call(&["SET", "empty", ""]);
    for n in "0 -1 127 128 -32769 2147483647 2147483648 9223372036854775807 007 -0".split(' ') {
        c.run(&format!("SET number:{n} {n}"));
    }
    c.call(&[&b"SET"[..], b"\0binary\xff\r\n", b"\x80\0\r\n"]);
    c.call(&[&b"SET"[..], &random_bytes(20_000), b"long name"]);
    c.run_with("SET noise", &[&random_bytes(3_000_000)]);
    c.run_with("SET compressible", &[&b"what repeats itself ".repeat(200_000)]);
    c.run_with("SET twice", &[&random_bytes(5_000).repeat(3)]);
}

fn collections(c: &mut Client, name: &str, count: u64) {
    let element = |i: u64| match i % 7 {
        0 => i.to_string().into_bytes(),
        1 => format!("-{}", i * 1_000_003).into_bytes(),
        2 => (i << 33).to_string().into_bytes(),
        3 => random_bytes(40 + i as usize % 70),
        4 => b"ab".repeat(60),
        _ => format!("element {i}").into_bytes(),
    };
    for i in 0..count {
        let member = [element(i), i.to_be_bytes()[7 - usize::from(i > 255)..].to_vec()].concat();
        c.run_with(&format!("RPUSH list:{name}"), &[&element(i)]);
        c.run_with(&format!("SADD set:{name}"), &[&member]);
        c.run(&format!("SADD numbers:{name} {}", i * i * i * 77));
        c.run_with(&format!("HSET hash:{name} {i}"), &[&element(i + 3)]);
        c.run_with(&format!("ZADD zset:{name} {}", i as f64 / 8.0 - 50.0), &[&member]);
    }
    // Add a set of 16-bit integers. Also add a list element so large that it needs its own quicklist node.
    c.run(&format!("SADD tiny:{name} 1 -2 300"));
    c.run_with(&format!("RPUSH list:{name}"), &[&random_bytes(100_000)]);
}

/// Writes small and large HyperLogLogs, with and without a cached count.
fn hyperloglogs(c: &mut Client) {
    c.run("PFADD hll:empty");
    c.run("PFADD hll:small a b c");
    for i in 0..3000 {
        c.run(&format!("PFADD hll:large element-{i}"));
    }
    c.run("PFMERGE hll:counted hll:small hll:large");
    c.run("PFCOUNT hll:counted");
}

fn streams(c: &mut Client) {
    let id = |i: u64| format!("{}-{}", 1_000_000 + i * 3 % 5 + i * 10, 9 - i % 4);
    for i in 1..=700 {
        let fields = match i % 9 {
            0 => "other 1 more 2",
            _ => "field 1 value x",
        };
        c.run(&format!("XADD stream:large {} {fields} number n{i}", id(i)));
    }
    for i in [1, 4, 5, 6, 100, 350, 699] {
        c.run(&format!("XDEL stream:large {}", id(i)));
    }
    c.run("XTRIM stream:large MAXLEN = 600");
    c.run("XGROUP CREATE stream:large g 1000500-0");
    c.run("XGROUP CREATE stream:large idle $");
    for (consumer, id, time, count) in [
        ("a", 2000, 1_700_000_000_123_u64, 1),
        ("b", 2013, 1_700_000_001_000, 7),
        ("a", 2024, 1_700_000_002_000, 2),
    ] {
        // Look up an id that exists. The ids are about ten apart, but each is shifted by 0 to 4, so `begin` itself may not exist.
        let begin = 1_000_000 + id;
        let Reply::Array(found) = c.run(&format!("XRANGE stream:large {begin} + COUNT 1")) else {
            panic!("no range");
        };
        let Reply::Array(entry) = &found[0] else {
            panic!("no entry");
        };
        let id = entry[0].clone().text();
        c.run(&format!(
            "XCLAIM stream:large g {consumer} 0 {id} TIME {time} RETRYCOUNT {count} FORCE JUSTID"
        ));
    }
    c.run("XGROUP CREATECONSUMER stream:large g idle");
    c.run("XGROUP CREATE stream:empty g $ MKSTREAM");
    c.run("XADD stream:gone 5-5 a b");
    c.run("XADD stream:gone 18446744073709551615-3 c d");
    c.run("XDEL stream:gone 5-5 18446744073709551615-3");
    c.run("XADD stream:one 1-0 a b");
    c.run("XADD stream:one 1-18446744073709551615 a c");
}

/// Loads two function libraries. Their logical content is the same on all servers that support functions.
pub(crate) fn functions(c: &mut Client) {
    for name in ["one", "two"] {
        let code = format!(
            "#!lua name={name}\nredis.register_function('{name}', function() return 1 end)\n{}",
            "-- comment\n".repeat(20)
        );
        c.call(&["FUNCTION", "LOAD", &code]);
    }
}

/// Writes hashes with expiring fields. Their logical content is the same on all servers that support field expiry.
pub(crate) fn field_expiry(c: &mut Client) {
    for (name, count) in [("small", 7), ("large", 1500)] {
        for i in 0..count {
            c.run(&format!("HSET times:{name} f{i} {i}"));
            if i % 3 == 0 {
                let time_ms = 4_000_000_000_000_u64 + i * 7919 % 1000;
                c.run(&format!("HPEXPIREAT times:{name} {time_ms} FIELDS 1 f{i}"));
            }
        }
    }
    // This hash's only expiry is removed again, and must leave no trace.
    c.run("HSET times:none a 1 b 2");
    c.run("HPEXPIREAT times:none 4000000000000 FIELDS 1 a");
    c.run("HPERSIST times:none FIELDS 1 a");
}

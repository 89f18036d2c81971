//! Generates argument values from a small set of keys, members and names, so that commands find existing data.

use super::grammar::{Argument, ArgumentKind, Command};
use redoubt_tests::Random;

/// Values that the servers returned at the start, for use in later arguments.
#[derive(Default)]
pub(crate) struct ServerValues {
    /// Payloads of DUMP.
    pub(crate) payloads: Vec<Vec<u8>>,
    /// Payloads of FUNCTION DUMP.
    pub(crate) libraries: Vec<Vec<u8>>,
    /// Digests of scripts.
    pub(crate) digests: Vec<Vec<u8>>,
}

/// The test scripts. They cover reads and writes, nested replies and every kind of error. The proxy refuses one of the scripts.
pub(crate) const SCRIPTS: &[&str] = &[
    "return 1",
    "return ARGV",
    "return {KEYS[1], ARGV[1], {1, 2, {3, 'x'}}, false}",
    "return redis.call('SET', KEYS[1], ARGV[1] or 'v')",
    "return redis.call('INCR', KEYS[1])",
    "redis.call('RPUSH', KEYS[1], unpack(ARGV)); return redis.call('LRANGE', KEYS[1], 0, -1)",
    "redis.call('HSET', KEYS[1], 'f0', 'script'); return redis.call('HGET', KEYS[1], 'f0')",
    "redis.call('SET', KEYS[1], 'half'); return redis.call('LPUSH', KEYS[1], 'x')",
    "return redis.pcall('LPUSH', KEYS[1], 'x')",
    "return redis.error_reply('MY own error')",
    "return redis.status_reply('FINE')",
    "error('a script that fails')",
    "return {err = 'a table', ok = 'x'}",
    "redis.setresp(3); return redis.call('HGET', KEYS[1], 'f0')",
    "redis.setresp(3); return {double = 3.25}",
    "return cjson.encode({1, 2, ARGV[1]})",
    "return redis.sha1hex(ARGV[1] or '')",
    "for i = 1, 20 do redis.call('ZINCRBY', KEYS[1], i, 'm' .. i) end return redis.call('ZCARD', KEYS[1])",
    "return redis.call('PUBLISH', 'ch:0', ARGV[1] or 'from a script')",
    "return redis.call('NOSUCHCOMMAND')",
    "return #redis.call('KEYS', '*')",
    "return nosuchvariable",
    "return 3.99",
    "return redis.call('BLPOP', KEYS[1], 0)",
    "#!lua flags=no-writes\nreturn redis.call('SET', KEYS[1], 'x')",
    "#!lua flags=no-writes\nreturn redis.call('GET', KEYS[1])",
    "redis.set_repl(redis.REPL_NONE); return redis.call('SET', KEYS[1], 'x')",
    "syntax error here",
];

/// Libraries of functions.
pub(crate) const LIBRARIES: &[&str] = &[
    "#!lua name=one\nredis.register_function('put', function(keys, args) return redis.call('SET', keys[1], args[1] or 'v') end)",
    "#!lua name=two\nredis.register_function{function_name='get', callback=function(keys, args) return redis.call('GET', keys[1]) end, flags={'no-writes'}}\nredis.register_function('echo', function(keys, args) return args end)",
    "#!lua name=three\nredis.register_function('fail', function(keys, args) redis.call('SET', keys[1], 'half'); return redis.call('INCR', keys[1]) end)",
    "#!lua name=four\nredis.register_function('hidden', function(keys, args) redis.set_repl(redis.REPL_NONE) return 1 end)",
    "#!lua name=broken\nthis is no lua",
    "no shebang",
    "#!lua name=one\nredis.register_function('put', function(keys, args) return redis.call('APPEND', keys[1], args[1] or 'v') end)\nredis.register_function('both', function(keys, args) return {redis.call('TYPE', keys[1]), args} end)",
];

const ELEMENTS: &[&str] = &[
    "a",
    "b",
    "c",
    "d",
    "e",
    "m1",
    "m2",
    "m3",
    "10",
    "7",
    "-3",
    "0",
    "3.5",
    "1e3",
    "",
    "hello",
    "w1",
    "w2",
    "a value with spaces",
    "quote\"d",
    "line\r\nbreak",
    "\u{1}\u{2}nul\0",
    "inf",
    "nan",
    "0x10",
    "Palermo",
    "Catania",
    "a value that is longer than what a small hash or list holds in one piece, by some twenty bytes or so",
];

/// Returns a key. It usually has the type that the commands of this category work on.
pub(crate) fn key(rng: &mut Random, category: &str) -> Vec<u8> {
    const KINDS: &[&str] = &["s", "l", "h", "e", "z", "x", "g", "b", "p", "n"];
    let type_prefix = match category {
        "string" => "s",
        "list" => "l",
        "hash" => "h",
        "set" => "e",
        "sorted-set" => "z",
        "stream" => "x",
        "geo" => "g",
        "bitmap" => "b",
        "hyperloglog" => "p",
        _ => rng.pick(KINDS),
    };
    match rng.index(100) {
        0..3 => b"missing".to_vec(),
        3..12 => format!("{}:{}", rng.pick(KINDS), rng.index(3)).into_bytes(),
        _ => format!("{type_prefix}:{}", rng.index(3)).into_bytes(),
    }
}

fn integer(rng: &mut Random, name: &str) -> Vec<u8> {
    match name {
        // Large counts would need too much memory, or produce endless replies.
        "count" | "len" | "rank" | "num-matches" | "limit" => (rng.index(16) as i64 - 4).to_string(),
        "seconds" | "ttl" => time_to_live(rng),
        "milliseconds" | "ms" => time_to_live(rng),
        "offset" | "bit" => rng
            .pick(&["0", "1", "5", "7", "8", "100", "900", "-1", "x"])
            .into(),
        "db" | "destination-db" => rng.pick(&["0", "0", "0", "1", "2", "15", "16", "-1"]).into(),
        "protover" => rng.pick(&["2", "3", "3", "4"]).into(),
        "cursor" => rng.pick(&["0", "0", "0", "0", "1", "99", "x"]).into(),
        "entries_added" | "entries_read" => rng.index(50).to_string(),
        "min-idle-time" => rng.pick(&["0", "0", "99999999999"]).into(),
        "frequency" => rng.pick(&["0", "5", "255", "256"]).into(),
        _ => match rng.index(40) {
            0 => i64::MAX.to_string(),
            1 => i64::MIN.to_string(),
            2 => "99999999999999999999".to_owned(),
            3 => "1.5".to_owned(),
            4 => "x".to_owned(),
            _ => (rng.index(24) as i64 - 8).to_string(),
        },
    }
    .into_bytes()
}

/// Returns a time to live that either expires at once or outlasts the test. The long times come from a wide range, so two of them are
/// almost never equal.
fn time_to_live(rng: &mut Random) -> String {
    match rng.index(12) {
        0 => "-1".to_owned(),
        1 => "0".to_owned(),
        2 => i64::MAX.to_string(),
        _ => (100_000_000 + rng.index(2_000_000_000)).to_string(),
    }
}

fn double(rng: &mut Random, name: &str) -> Vec<u8> {
    match name {
        "longitude" | "latitude" => {
            rng.pick(&["13.361389", "15.087269", "38.115556", "37.502669", "0", "200"])
        }
        "radius" | "width" | "height" => rng.pick(&["1", "200", "100000", "-1", "1e7"]),
        _ => rng.pick(&[
            "1", "2", "2.5", "-1", "0", "inf", "-inf", "3.14159", "1e17", "nan", "x", "(1", "10",
        ]),
    }
    .into()
}

fn stream_id(rng: &mut Random, name: &str) -> Vec<u8> {
    match (name, rng.index(10)) {
        ("start" | "end", 0..3) => rng.pick(&["-", "+", "(3-1"]).into(),
        (_, 0) => rng.pick(&["0", "$", ">", "-", "x", "0-0", "5"]).into(),
        (_, 1) => b"0".to_vec(),
        (_, 2) => b">".to_vec(),
        _ => format!("{}-{}", 1 + rng.index(60), rng.index(3)).into_bytes(),
    }
}

fn text(rng: &mut Random, learned: &ServerValues, command: &Command, name: &str) -> Vec<u8> {
    let one_of = |rng: &mut Random, all: &[Vec<u8>]| match all.len() {
        0 => b"none".to_vec(),
        n => all[rng.index(n)].clone(),
    };
    let word = match name {
        "field" => rng.pick(&["f0", "f1", "f2", "f3", "f4", "missing"]),
        "channel" | "shardchannel" => rng.pick(&["ch:0", "ch:1", "ch:2"]),
        "group" | "groupname" => rng.pick(&["g0", "g0", "g1", "nogroup"]),
        "consumer" | "consumername" => rng.pick(&["c0", "c1", "c2"]),
        "min" | "max" if command.name.contains("lex") => rng.pick(&["-", "+", "[a", "(b", "[m2", "(z", "x"]),
        "min" | "max" => rng.pick(&["-inf", "+inf", "1", "(1", "3", "10", "x", "-", "+", "[b"]),
        "operation" => rng.pick(&["AND", "or", "XOR", "NOT", "NAND"]),
        "encoding" => rng.pick(&["i8", "u8", "u4", "i16", "u63", "i64", "u64", "x3"]),
        "type" => rng.pick(&["string", "list", "set", "zset", "hash", "stream", "x"]),
        "threshold" => rng.pick(&["0", "3", "10", "5-0", "20-1", "x"]),
        "min-idle-time" => rng.pick(&["0", "0", "99999999999", "x"]),
        "username" => rng.pick(&["default", "nobody"]),
        "password" => rng.pick(&["secret", ""]),
        "clientname" | "connection-name" => rng.pick(&["name", "other:name", "no name", ""]),
        "section" => rng.pick(&["server", "replication", "all", "nosuch", "keyspace"]),
        "category" | "categoryname" => rng.pick(&["read", "write", "list", "nosuch"]),
        "command" | "command-name" | "subcommand" => rng.pick(&[
            "get",
            "set",
            "xadd",
            "config|get",
            "nosuch",
            "hset",
            "zunionstore",
            "eval",
        ]),
        "library-name" => rng.pick(&["one", "two", "three", "four", "none"]),
        "library-name-pattern" => rng.pick(&["*", "t*", "o?e", "x"]),
        "function" => rng.pick(&["put", "get", "echo", "fail", "both", "none"]),
        "event" => rng.pick(&["command", "fork", "x"]),
        "prefix" => rng.pick(&["s:", "l:", ""]),
        "id" | "last-id" | "max_deleted_entry_id" => return stream_id(rng, name),
        "start" | "end" if command.category == "stream" => return stream_id(rng, name),
        "start" | "stop" if command.category == "sorted-set" => rng.pick(&[
            "0", "1", "-1", "-2", "5", "(1", "-inf", "+inf", "[a", "(c", "-", "+", "x",
        ]),
        "script" => rng.pick(SCRIPTS),
        "function-code" => rng.pick(LIBRARIES),
        "sha1" if !learned.digests.is_empty() && rng.percent(90) => {
            return one_of(rng, &learned.digests);
        }
        "serialized-value" if command.name == "function|restore" => return one_of(rng, &learned.libraries),
        "serialized-value" if rng.percent(95) => return one_of(rng, &learned.payloads),
        _ => rng.pick(ELEMENTS),
    };
    word.as_bytes().to_vec()
}

/// Returns a value for one argument.
pub(crate) fn value(
    rng: &mut Random,
    learned: &ServerValues,
    command: &Command,
    argument: &Argument,
) -> Vec<u8> {
    match argument.kind {
        ArgumentKind::Key => key(rng, &command.category),
        ArgumentKind::Integer => integer(rng, &argument.name),
        ArgumentKind::Double => double(rng, &argument.name),
        ArgumentKind::UnixTime => match rng.index(6) {
            0 => b"1".to_vec(),
            1 => b"-5".to_vec(),
            _ if argument.name.contains("milli") => format!("4{:012}", rng.index(1 << 31)).into_bytes(),
            _ => format!("4{:09}", rng.index(1 << 29)).into_bytes(),
        },
        ArgumentKind::Pattern => {
            let all: &[&str] = match (command.category.as_str(), command.name.as_str()) {
                ("pubsub", _) => &["ch:*", "ch:[01]", "*"],
                (_, "sort" | "sort_ro") => &["#", "s:*", "h:*->f0", "nosort", "w_*"],
                _ => &["*", "s:*", "?:1", "[", "l:[0-1]", "f*", "m*"],
            };
            rng.pick(all).into()
        }
        _ => text(rng, learned, command, &argument.name),
    }
}

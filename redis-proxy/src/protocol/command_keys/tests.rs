use super::*;
use crate::test_support::{entry, head};

/// Returns the command table entry of a read command. The command has one key specification, which has the flag `flag`.
fn read_with_key_spec(name: &str, flag: &'static str) -> Value {
    let Value::Array(mut fields) = entry(name, "readonly", 1, &[]) else {
        unreachable!("it is an array");
    };
    let flags = Value::Array(vec![Value::Simple("RO".into()), Value::Simple(flag.into())]);
    let spec = vec![
        Value::Bulk("flags".into()),
        flags,
        Value::Bulk("begin_search".into()),
    ];
    fields[8] = Value::Array(vec![Value::Array(spec)]);
    Value::Array(fields)
}

/// Returns a table of some commands, as Redis 7 describes them.
pub(crate) fn sample_commands() -> KeyedCommands {
    let object = [
        entry("object|encoding", "readonly", 2, &[]),
        entry("object|help", "loading stale", 0, &[]),
    ];
    let xgroup = [entry("xgroup|create", "write denyoom", 2, &[])];
    KeyedCommands::of(&Value::Array(vec![
        entry("get", "readonly fast", 1, &[]),
        entry("set", "write denyoom", 1, &[]),
        entry("mset", "write denyoom", 1, &[]),
        entry("sort", "write denyoom movablekeys", 1, &[]),
        entry("sort_ro", "readonly movablekeys", 1, &[]),
        entry("flushall", "write", 0, &[]),
        entry("dbsize", "readonly fast", 0, &[]),
        entry("pfcount", "readonly may_replicate", 1, &[]),
        entry("xread", "readonly blocking movablekeys", 0, &[]),
        read_with_key_spec("clusterscan", "not_key"),
        read_with_key_spec("odd", "incomplete"),
        read_with_key_spec("getrange", "access"),
        entry("json.set", "write module", 1, &[]),
        entry("json.get", "readonly module", 1, &[]),
        entry("eval", "noscript movablekeys", 0, &[]),
        entry("object", "", 0, &object),
        entry("xgroup", "", 0, &xgroup),
    ]))
}

fn effect(words: &str) -> Effect {
    let args: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
    sample_commands().effect(&args)
}

fn is_read(words: &str) -> bool {
    sample_commands().reads_only_named(&head(words))
}

#[test]
fn h21_an_effect_that_may_touch_more_than_it_names_is_unclear() {
    for words in [
        "SET k v",
        "mset a 1 b 2",
        "SORT k BY w_* STORE d",
        "XGROUP CREATE s g 0",
    ] {
        assert_eq!(effect(words), Effect::Named, "{words}");
    }
    for words in [
        "MULTI",
        "exec",
        "SELECT 3",
        "PING",
        "REPLCONF GETACK *",
        "PUBLISH c m",
        "SPUBLISH c m",
    ] {
        assert_eq!(effect(words), Effect::Nothing, "{words}");
    }
    for words in [
        "FLUSHALL",
        "SWAPDB 0 1",
        "JSON.SET k $ 1",
        "EVAL x 0",
        "FUNCTION LOAD x",
        "XGROUP NEW s",
        "XGROUP",
        // A master never puts a read in its replication stream, so a read is unexpected there.
        "GET k",
        "",
    ] {
        assert_eq!(effect(words), Effect::Unclear, "{words:?}");
    }
    assert_eq!(sample_commands().effect(&[]), Effect::Unclear);
    assert_eq!(sample_commands().effect(&[&[b'x'; 100]]), Effect::Unclear);
    assert_eq!(
        KeyedCommands::default().effect(&[b"SET", b"k", b"v"]),
        Effect::Unclear
    );
}

#[test]
fn h21_a_read_that_may_show_unnamed_keys_is_never_clean() {
    for words in ["GET k", "get k", "OBJECT encoding k", "GETRANGE k 0 1"] {
        assert!(is_read(words), "{words}");
    }
    for words in [
        "SET k v",
        "SORT_RO k BY w_*",
        "CLUSTERSCAN 0",
        "ODD k",
        "DBSIZE",
        "PFCOUNT k",
        "XREAD STREAMS s 0",
        "JSON.GET k",
        "EVAL x 0",
        "OBJECT HELP",
        "OBJECT",
        "KEYS *",
    ] {
        assert!(!is_read(words), "{words}");
    }
}

#[test]
fn an_invalid_command_table_makes_every_effect_unclear() {
    for odd in [
        Value::Null,
        Value::Array(vec![Value::Int(1)]),
        Value::Error("NOPERM".into()),
    ] {
        assert_eq!(
            KeyedCommands::of(&odd).effect(&[b"SET", b"k", b"v"]),
            Effect::Unclear
        );
    }
}

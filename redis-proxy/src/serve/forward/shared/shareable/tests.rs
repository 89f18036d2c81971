use super::*;
use crate::test_support::{entry, head};
use redoubt_resp::reply::Value;

fn plain() -> ShareableCommands {
    let object = [
        entry("object|encoding", "readonly", 0, &[]),
        entry("object|help", "", 0, &[]),
    ];
    let client = [
        entry("client|setname", "noscript", 0, &[]),
        entry("client|id", "noscript", 0, &[]),
    ];
    ShareableCommands::from_command_reply(&Value::Array(vec![
        entry("get", "readonly fast", 0, &[]),
        entry("set", "write denyoom", 0, &[]),
        entry("flushall", "write", 0, &[]),
        entry("blpop", "write blocking", 0, &[]),
        entry("xread", "readonly blocking movablekeys", 0, &[]),
        entry("eval", "noscript stale", 0, &[]),
        entry("subscribe", "pubsub noscript", 0, &[]),
        entry("migrate", "write movablekeys", 0, &[]),
        entry("debug", "admin noscript", 0, &[]),
        entry("json.get", "readonly module", 0, &[]),
        entry("select", "fast", 0, &[]),
        entry("quit", "fast", 0, &[]),
        entry("ping", "fast", 0, &[]),
        entry("object", "", 0, &object),
        entry("client", "", 0, &client),
    ]))
}

fn need(words: &str) -> ConnectionNeed {
    plain().connection_need(&head(words))
}

#[test]
fn commands_that_touch_data_and_nothing_else_are_plain() {
    for words in [
        "GET k",
        "set k v",
        "OBJECT encoding k",
        "EVAL x 0",
        "PING",
        "SELECT 0",
        // The server refuses these.
        "CLIENT SETINFO LIB-NAME x",
        "CLIENT MAINT_NOTIFICATIONS ON",
    ] {
        assert_eq!(need(words), ConnectionNeed::Plain, "{words}");
    }
}

#[test]
fn blocking_stateful_and_unknown_commands_need_a_dedicated_connection() {
    for words in [
        "BLPOP l 0",
        "FLUSHALL ASYNC",
        "XREAD STREAMS s 0",
        "SUBSCRIBE c",
        "DEBUG SLEEP 1",
        "JSON.GET k",
        "SELECT 1",
        "SELECT",
        "SELECT 0 0",
        "OBJECT HELP",
        "OBJECT",
        "CLIENT ID",
        "CLIENT SETNAME\0 x",
        "CLIENT",
        "NOSUCH",
        "QUIT now",
    ] {
        assert_eq!(need(words), ConnectionNeed::Needs, "{words}");
    }
    let long = "x".repeat(100);
    assert_eq!(need(&long), ConnectionNeed::Needs);
}

#[test]
fn name_is_remembered_only_if_every_server_accepts_it() {
    assert_eq!(need("CLIENT SETNAME me"), ConnectionNeed::Names);
    assert_eq!(need("QUIT"), ConnectionNeed::Quits);
    for words in ["CLIENT SETNAME", "CLIENT SETNAME a b", "CLIENT SETNAME \u{1}"] {
        assert_eq!(need(words), ConnectionNeed::Needs, "{words}");
    }
}

#[test]
fn only_a_shards_scans_need_a_dedicated_connection() {
    let reply = Value::Array(vec![crate::test_support::entry("hscan", "readonly", 1, &[])]);
    let need = |table: &ShareableCommands| table.connection_need(&crate::test_support::head("HSCAN k 0"));
    let unsharded = ShareableCommands::from_command_reply(&reply);
    assert_eq!(need(&unsharded), ConnectionNeed::Plain);
    let sharded = unsharded.for_session(Default::default());
    assert_eq!(
        [need(&sharded), need(&sharded.for_group())],
        [ConnectionNeed::Needs; 2]
    );
}

//! Describes some commands for the unit tests, and checks which keys client mode finds in them.

use bytes::Bytes;
use redoubt_resp::command_table::CommandTable;
use redoubt_resp::reply::Value;

fn text(text: &str) -> Value {
    Value::Bulk(Bytes::copy_from_slice(text.as_bytes()))
}

/// Parses words such as `[ a b 1 ]` into arrays, strings and integers.
fn value(words: &mut std::str::SplitWhitespace<'_>) -> Vec<Value> {
    let mut all = Vec::new();
    while let Some(word) = words.next() {
        match (word, word.parse()) {
            ("[", _) => all.push(Value::Array(value(words))),
            ("]", _) => break,
            (_, Ok(n)) => all.push(Value::Int(n)),
            (word, _) => all.push(text(word)),
        }
    }
    all
}

fn specification(flags: &str, begin: &str, find: &str) -> String {
    let (is_index, is_range) = (begin.starts_with("index"), find.starts_with("lastkey"));
    let begin_kind = if is_index { "index" } else { "keyword" };
    let find_kind = if is_range { "range" } else { "keynum" };
    format!(
        "[ flags [ {flags} ] begin_search [ type {begin_kind} spec [ {begin} ] ] \
         find_keys [ type {find_kind} spec [ {find} ] ] ]"
    )
}

/// Returns some of the key specifications of Redis 7.0.
pub(crate) fn keys() -> CommandTable {
    const ONE: &str = "lastkey 0 keystep 1 limit 0";
    const REST: &str = "lastkey -1 keystep 1 limit 0";
    let command = |name: &str, specifications: &[String], subcommands: &str| {
        let specifications = specifications.join(" ");
        format!("[ {name} -1 [ write ] 1 1 1 [ ] [ ] [ {specifications} ] [ {subcommands} ] ]")
    };
    let first = |flags: &str| specification(flags, "index 1", ONE);
    let second = |flags: &str| specification(flags, "index 2", ONE);
    let overwritten = |find: &str| specification("OW update", "index 1", find);
    let xgroup_create = command("xgroup|create", &[second("RW insert")], "");
    let from = |index: &str, find: &str| specification("RO access", index, find);
    let all = [
        command("set", &[first("RW access update variable_flags")], ""),
        command("del", &[specification("RM delete", "index 1", REST)], ""),
        command("mset", &[overwritten("lastkey -1 keystep 2 limit 0")], ""),
        command("flushall", &[], ""),
        command("spublish", &[first("not_key")], ""),
        command("rename", &[first("RW access delete"), second("OW update")], ""),
        command("copy", &[first("RO access"), second("OW update")], ""),
        command("lmove", &[first("RW access delete"), second("RW insert")], ""),
        command("smove", &[first("RW access delete"), second("RW insert")], ""),
        command("sunionstore", &[first("OW update"), from("index 2", REST)], ""),
        command(
            "zunionstore",
            &[
                first("OW update"),
                from("index 2", "keynumidx 0 firstkey 1 keystep 1"),
            ],
            "",
        ),
        command(
            "georadius",
            &[
                first("RO access"),
                specification("OW update", "keyword STORE startfrom 6", ONE),
            ],
            "",
        ),
        command(
            "migrate",
            &[specification("RW incomplete", "keyword KEYS startfrom -2", REST)],
            "",
        ),
        command("msetex", &[overwritten("keynumidx 0 firstkey 1 keystep 2")], ""),
        command("xgroup", &[], &xgroup_create),
    ];
    CommandTable::from_reply(&Value::Array(value(&mut all.join(" ").split_whitespace())))
}

#[test]
fn key_specifications_locate_the_keys() {
    let keys = keys();
    let keys_in = |command: &str| {
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let named = keys.keys_of(&args)?;
        let shown = named.iter().map(|key| {
            let mark = if key.is_written { "!" } else { "" };
            format!("{}{mark}", key.name.escape_ascii())
        });
        Some(shown.collect::<Vec<_>>().join(" "))
    };
    for (command, expected) in [
        ("SET a b", "a!"),
        ("del a b c", "a! b! c!"),
        ("MSET a 1 b 2", "a! b!"),
        ("FLUSHALL", ""),
        ("SPUBLISH c m", ""),
        ("SUNIONSTORE d a b", "d! a b"),
        ("ZUNIONSTORE d 2 a b WEIGHTS 1 2", "d! a b"),
        ("GEORADIUS g 1 2 3 km STORE d", "g d!"),
        ("GEORADIUS g 1 2 3 km", "g"),
        ("XGROUP CREATE x g 0", "x!"),
        ("MSETEX 2 a 1 b 2 PXAT 3", "a! b!"),
        (
            "SORT l BY w_* LIMIT 0 5 GET # GET v_*->f ALPHA store d",
            "l w_ v_ d!",
        ),
    ] {
        assert_eq!(keys_in(command).as_deref(), Some(expected), "{command}");
    }
    for unknown in [
        "NEW.COMMAND a",
        "XGROUP NEWER x",
        "MIGRATE h 1 k 0 5",
        "ZUNIONSTORE d x a",
        "SET",
    ] {
        assert_eq!(keys_in(unknown), None, "{unknown}");
    }
}

#[test]
fn keys_are_unknown_without_key_specifications() {
    let old = value(&mut "[ set -3 [ write ] 1 1 1 ]".split_whitespace());
    let keys = CommandTable::from_reply(&Value::Array(old));
    assert_eq!(keys.keys_of(&[b"SET", b"a", b"b"]), None);
}

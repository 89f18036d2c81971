use super::*;
use crate::serve::replica::requests::{Requests, SPLIT_ARGUMENTS_MAX};
use crate::test_support::described;

/// Returns some commands of Redis 7.0, and of a module.
pub(in crate::serve::replica) fn table(is_shard: bool) -> Commands {
    let plain = [
        "get 2; readonly; 1 1 1",
        "hget 3; readonly; 1 1 1",
        "xpending -3; readonly; 1 1 1",
        "mget -2; readonly; 1 -1 1",
        "exists -2; readonly; 1 -1 1",
        "sscan -3; readonly; 1 1 1",
        "pfcount -2; readonly; 1 -1 1",
        "sort_ro -2; readonly movablekeys; 1 1 1",
        "zunion -3; readonly movablekeys; ; index 1; keynumidx 0 firstkey 1 keystep 1",
        "eval -3; movablekeys; ; index 2; keynumidx 0 firstkey 1 keystep 1",
        "eval_ro -3; readonly movablekeys; ; index 2; keynumidx 0 firstkey 1 keystep 1",
        "xread -4; readonly blocking movablekeys; ; keyword STREAMS startfrom 1",
        "json.get -2; readonly module; 1 1 1",
        "keys 2; readonly",
        "dbsize 1; readonly",
        "mset -3; write; 1 -1 2",
        "watch -2; fast; 1 -1 1",
        "flushall -1; write",
        "spublish 3; pubsub; 1 1 1",
        "info -1; loading",
        "ping -1; fast",
        "select 2; fast",
    ];
    let config = described("config -2", &["config|set -4; admin", "config|get -3; admin"]);
    let script = described("script -2", &["script|load 3", "script|exists -3"]);
    let commands = plain.iter().map(|line| described(line, &[]));
    let commands = commands.chain([config, script]);
    Commands::of(&Value::Array(commands.collect()), is_shard)
}

fn describe(table: &Commands, line: &str, is_readonly: bool) -> String {
    match table.route(&Request::of(line), is_readonly) {
        Route::Query(query) => format!("{:?} {}", query.kind, query.keys.join(&b',').escape_ascii()),
        Route::Reply(line) => line,
        other => format!("{other:?}"),
    }
}

#[test]
fn a_shard_reads_redirects_and_refuses_as_a_replica_does() {
    let (table, moved) = (table(true), "Redirect(15495)");
    for (line, after_readonly, before) in [
        ("GET a", "Read(AnyData) a", moved),
        ("MGET a {a}b", "Read(NoNil) a,{a}b", moved),
        ("EXISTS a {a}b", "Read(Probe) a,{a}b", moved),
        ("ZUNION 2 a {a}b WITHSCORES", "Read(Probe) a,{a}b", moved),
        ("SSCAN a 0", "MasterRead a", moved),
        ("PFCOUNT a", "MasterRead a", moved),
        ("SORT_RO a BY w*", "MasterRead a", moved),
        ("JSON.GET a", "MasterRead a", moved),
        ("EVAL_RO s 1 a", "MasterRead a", moved),
        ("XREAD BLOCK 0 STREAMS a $", "BlockingRead a", moved),
        ("XREAD STREAMS a 0", "MasterRead a", moved),
        ("MSET a b {a}c d", moved, moved),
        ("EVAL s 1 a", moved, moved),
        ("WATCH a", moved, moved),
    ] {
        assert_eq!(
            [true, false].map(|mode| describe(&table, line, mode)),
            [after_readonly, before],
            "{line}"
        );
    }
    for (line, expected) in [
        ("MGET a b", CROSSSLOT),
        ("FLUSHALL", READONLY),
        ("KEYS *", "MasterRead "),
        ("DBSIZE", "Read(NotNeeded) "),
        ("SPUBLISH a m", "Change "),
        ("CONFIG SET maxmemory 1", "Change "),
        ("CONFIG SET appendonly no", "Other(OwnServer)"),
        ("CONFIG SET maxmemory 1 appendonly no", MIXED_PARAMETERS),
        ("GET", "-ERR wrong number of arguments for 'get' command"),
        (
            "CONFIG GET",
            "-ERR wrong number of arguments for 'config|get' command",
        ),
        ("config x", "-ERR unknown subcommand 'x'. Try CONFIG HELP."),
        ("x y", "-ERR unknown command 'x', with args beginning with: 'y' "),
    ] {
        assert_eq!(
            [true, false].map(|mode| describe(&table, line, mode)),
            [expected; 2],
            "{line}"
        );
    }
}

#[test]
fn h34_every_read_of_a_key_is_guarded_once_the_members_of_a_set_can_expire() {
    let guarded = |expiry_commands: &[&str]| {
        let reads = [
            "hget 3; readonly; 1 1 1",
            "smembers 2; readonly; 1 1 1",
            "zunion -3; readonly movablekeys; ; index 1; keynumidx 0 firstkey 1 keystep 1",
            "dbsize 1; readonly",
        ];
        let entries = reads
            .iter()
            .chain(expiry_commands)
            .map(|line| described(line, &[]));
        let table = Commands::of(&Value::Array(entries.collect()), false);
        ["HGET h f", "SMEMBERS s", "ZUNION 1 s", "DBSIZE"].map(|line| {
            let route = table.route(&Request::of(line), false);
            table.has_field_deadlines() && matches!(route, Route::Query(query) if query.reads_fields)
        })
    };
    let commands = [
        "expireat -3; write; 1 1 1",
        "pexpireat -3; write; 1 1 1",
        "exhpexpireat -4; write module; 1 1 1",
        "hpexpireat -6; write; 1 1 1",
        "spexpireat -6; write; 1 1 1",
    ];
    assert_eq!(guarded(&commands[..3]), [false; 4]);
    assert_eq!(guarded(&commands[..4]), [true, false, false, false]);
    assert_eq!(guarded(&commands), [true, true, true, false]);
}

#[test]
fn a_script_without_keys_can_not_write_at_the_master() {
    let Route::Query(query) = table(true).route(&Request::of("eval s 0"), true) else {
        panic!("the script is not run");
    };
    assert_eq!(
        (query.bytes, query.kind),
        (encode(&["eval_RO", "s", "0"]), QueryKind::MasterRead)
    );
}

#[test]
fn the_port_without_shards_takes_only_reads() {
    let table = table(false);
    assert_eq!(describe(&table, "MGET a b", false), "Read(NoNil) a,b");
    assert_eq!(describe(&table, "EVAL s 1 a", false), "MasterRead a");
    assert_eq!(describe(&table, "XPENDING a g", false), "MasterRead a");
    assert!(describe(&table, "EVAL_RO set_repl 0", false).contains("set_repl"));
    assert!(describe(&table, "x", false).starts_with("-ERR unknown command"));
    for line in ["MSET a b", "WATCH a", "CONFIG SET maxmemory 1", "SPUBLISH a m"] {
        assert!(
            describe(&table, line, true).contains("is not a read command"),
            "{line}"
        );
    }
}

#[test]
fn only_the_first_arguments_of_a_long_read_are_split_off() {
    let (table, count) = (table(false), SPLIT_ARGUMENTS_MAX + 100);
    for (start, split, kind) in [
        (["EXISTS", "a", "b"], SPLIT_ARGUMENTS_MAX, QueryKind::MasterRead),
        (["ZUNION", "1", "a"], SPLIT_ARGUMENTS_MAX, QueryKind::MasterRead),
        (
            ["XREAD", "STREAMS", "a"],
            SPLIT_ARGUMENTS_MAX,
            QueryKind::BlockingRead,
        ),
        (["EVAL", "return 1", "0"], count, QueryKind::MasterRead),
    ] {
        let mut args = Vec::from_iter(start.into_iter().chain(std::iter::repeat("k")).take(count));
        let (mut requests, mut input) = (Requests::default(), BytesMut::from(encode(&args)));
        let request = requests.next(&mut input, |_| usize::MAX).unwrap().unwrap();
        let request = table.with_needed_arguments(request);
        assert_eq!(request.head.args.len(), split, "{start:?}");
        let Route::Query(query) = table.route(&request, false) else {
            panic!("no server gets {start:?}");
        };
        if args[0] == "EVAL" {
            args[0] = "EVAL_RO";
        }
        assert!(query.kind == kind && query.bytes == encode(&args), "{start:?}");
    }
}

#[test]
fn the_master_answers_for_a_script_that_the_standby_lacks() {
    for (line, standbys_reply, needs_master) in [
        ("SCRIPT LOAD code", "$1\r\na\r\n", true),
        ("SCRIPT EXISTS a b", "*2\r\n:1\r\n:0\r\n", true),
        ("SCRIPT EXISTS a b", "*2\r\n:1\r\n:1\r\n", false),
        ("EVAL_RO code 0", "-NOSCRIPT No matching script\r\n", true),
        ("EXISTS a", ":0\r\n", false),
    ] {
        let Route::Query(query) = table(false).route(&Request::of(line), false) else {
            panic!("{line} is no query");
        };
        let found = query.needs_masters_scripts(standbys_reply.as_bytes());
        assert_eq!(found, needs_master, "{line}");
    }
}
